package replicahost

import (
	"maps"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// registry indexes the broker's open replicas, and remembers those that cannot be opened.
type registry struct {
	mu struct {
		sync.RWMutex
		closed        bool
		byName        map[partitionName]*Replica
		byKey         map[logdir.Key]*Replica
		topics        map[string]*hostedTopic
		unopenable    map[logdir.Key]struct{}
		wakeUp        chan struct{} // closed and replaced to wake the requests that wait for a replica
		closedTraffic Traffic       // the traffic of replicas that have been closed
	}
}

// partitionName identifies a partition by its topic's name.
type partitionName struct {
	topic string
	index int32
}

// hostedTopic is a topic of which the broker has replicas.
type hostedTopic struct {
	replicas map[*Replica]struct{}
	// applied is the topic as it was last applied to all its replicas; nil if that failed for some. Partitions that
	// have not changed since are skipped.
	applied *metadata.Topic
	// settings are those of the serving replicas. They are zero until the Host has configured all replicas once.
	settings      brokercfg.TopicSettings
	closedTraffic Traffic // the traffic of replicas that have been closed
}

func newRegistry() *registry {
	r := &registry{}
	r.mu.byName = map[partitionName]*Replica{}
	r.mu.byKey = map[logdir.Key]*Replica{}
	r.mu.topics = map[string]*hostedTopic{}
	r.mu.unopenable = map[logdir.Key]struct{}{}
	r.mu.wakeUp = make(chan struct{})
	return r
}

// add makes a replica visible to requests. It returns false after close.
func (r *registry) add(p *Replica) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.closed {
		return false
	}

	r.mu.byName[partitionName{p.topic, p.key.Index}] = p
	r.mu.byKey[p.key] = p
	r.topicLocked(p.topic).replicas[p] = struct{}{}
	return true
}

// remove hides a replica from requests. Its name may already belong to a replica of a newer topic.
func (r *registry) remove(p *Replica) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.keepTrafficLocked(p)
	delete(r.mu.byKey, p.key)
	if name := (partitionName{p.topic, p.key.Index}); r.mu.byName[name] == p {
		delete(r.mu.byName, name)
	}
	if t := r.mu.topics[p.topic]; t != nil {
		t.applied = nil
		delete(t.replicas, p)
		if len(t.replicas) == 0 {
			delete(r.mu.topics, p.topic)
		}
	}
}

func (r *registry) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.closed = true
}

func (r *registry) count() int {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return len(r.mu.byKey)
}

// byName returns the open replica of a partition, or nil.
func (r *registry) byName(topic string, index int32) *Replica {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.mu.byName[partitionName{topic, index}]
}

// byKey returns the open replica of a partition, or nil.
func (r *registry) byKey(key logdir.Key) *Replica {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.mu.byKey[key]
}

// all returns every replica.
func (r *registry) all() []*Replica {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return slices.AppendSeq(make([]*Replica, 0, len(r.mu.byKey)), maps.Values(r.mu.byKey))
}

// collect returns what convert makes of each open replica.
func collect[T any](r *registry, convert func(*Replica) T) []T {
	r.mu.RLock()
	defer r.mu.RUnlock()
	all := make([]T, 0, len(r.mu.byKey))
	for _, p := range r.mu.byKey {
		all = append(all, convert(p))
	}
	return all
}

// inDir returns the open replicas of a directory.
func (r *registry) inDir(d *logdir.Dir) []*Replica {
	return slices.DeleteFunc(r.all(), func(p *Replica) bool { return p.dir.Load() != d })
}

// topicLocked returns a topic, and adds it if it is new.
func (r *registry) topicLocked(name string) *hostedTopic {
	t := r.mu.topics[name]
	if t == nil {
		t = &hostedTopic{replicas: map[*Replica]struct{}{}}
		r.mu.topics[name] = t
	}
	return t
}

// topicNames returns the names of the topics that the broker has replicas of.
func (r *registry) topicNames() []string {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return slices.Collect(maps.Keys(r.mu.topics))
}

// ofTopic returns the replicas of a topic's partitions.
func (r *registry) ofTopic(name string) []*Replica {
	r.mu.RLock()
	defer r.mu.RUnlock()
	t := r.mu.topics[name]
	if t == nil {
		return nil
	}
	return slices.Collect(maps.Keys(t.replicas))
}

// appliedTopic returns the topic and the settings that were last applied to its replicas.
func (r *registry) appliedTopic(name string) (*metadata.Topic, brokercfg.TopicSettings) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if t := r.mu.topics[name]; t != nil {
		return t.applied, t.settings
	}
	return nil, brokercfg.TopicSettings{}
}

// setApplied records what Host.applyTopic has applied to a topic's replicas.
func (r *registry) setApplied(name string, applied *metadata.Topic, s *brokercfg.TopicSettings) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if t := r.mu.topics[name]; t != nil {
		t.applied = applied
		t.settings = *s
	}
}

// hasSettings reports whether a topic's replicas, if there are any, have been given these settings.
func (r *registry) hasSettings(name string, current brokercfg.TopicSettings) bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	hosted := r.mu.topics[name]
	return hosted == nil || hosted.settings == current
}

// recordOpenResult records whether a partition could be opened. Requests do not wait for one that could not.
func (r *registry) recordOpenResult(key logdir.Key, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.mu.unopenable, key)
	if err != nil {
		r.mu.unopenable[key] = struct{}{}
	}
}

// cannotOpen reports whether a partition could not be opened.
func (r *registry) cannotOpen(key logdir.Key) bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	_, unopenable := r.mu.unopenable[key]
	return unopenable
}

// anyUnopenable reports whether a replica that is still assigned to the broker cannot be opened.
func (r *registry) anyUnopenable(img *metadata.Image, broker int32) bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	for key := range r.mu.unopenable {
		if _, mp := img.AssignedTo(broker, key.Topic, key.Index); mp != nil {
			return true
		}
	}
	return false
}

// forgetUnopenable forgets which replicas of a deleted topic could not be opened.
func (r *registry) forgetUnopenable(id zklayout.ID) {
	r.mu.Lock()
	maps.DeleteFunc(r.mu.unopenable, func(k logdir.Key, _ struct{}) bool { return k.Topic == id })
	r.mu.Unlock()
}

// watermarksOfUnopenable returns the saved high watermarks of replicas that cannot be opened. They are kept because a
// repair may shorten those logs. A high watermark beyond the log's end is then the evidence that records are lost.
func (r *registry) watermarksOfUnopenable(d *logdir.Dir) (offsets []partition.Offset) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	for key := range r.mu.unopenable {
		if hw := d.SavedWatermark(key); hw > 0 && r.mu.byKey[key] == nil {
			offsets = append(offsets, partition.Offset{TopicID: key.Topic, Partition: key.Index, Offset: hw})
		}
	}
	return offsets
}

// possiblyRelaxed returns the topics that may have records which were acknowledged before they were synced. That
// includes every topic with a replica that cannot be opened.
func (r *registry) possiblyRelaxed() map[zklayout.ID]bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	topics := map[zklayout.ID]bool{}
	for key := range r.mu.unopenable {
		topics[key.Topic] = true
	}
	for key, p := range r.mu.byKey {
		if p.relaxed.Load() {
			topics[key.Topic] = true
		}
	}
	return topics
}

// nextWakeUp returns a channel that the next call of wakeWaiters closes.
func (r *registry) nextWakeUp() <-chan struct{} {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.mu.wakeUp
}

// wakeWaiters wakes the requests that wait for a replica to lead or to get new settings.
func (r *registry) wakeWaiters() {
	r.mu.Lock()
	defer r.mu.Unlock()
	close(r.mu.wakeUp)
	r.mu.wakeUp = make(chan struct{})
}

// keepTrafficLocked keeps the traffic of a replica that is about to be released, so that no total decreases.
func (r *registry) keepTrafficLocked(p *Replica) {
	if t := r.mu.topics[p.topic]; t != nil && r.mu.byKey[p.key] == p {
		t.closedTraffic.add(&p.traffic)
		r.mu.closedTraffic.add(&p.traffic)
	}
}

// traffic returns the totals of the counters, for the broker and by topic.
func (r *registry) traffic() (Traffic, map[string]Traffic) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	all := r.mu.closedTraffic
	topics := make(map[string]Traffic, len(r.mu.topics))
	for name, t := range r.mu.topics {
		sum := t.closedTraffic
		for p := range t.replicas {
			sum.add(&p.traffic)
			all.add(&p.traffic)
		}
		topics[name] = sum
	}
	return all, topics
}
