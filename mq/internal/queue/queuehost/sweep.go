package queuehost

import (
	"context"
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// Messages must expire, and finished records must be deleted, even if no receiver fetches. The sweeper does that work
// in periodic sweeps, and deletes no record that a queue or a consumer group still needs.
//
//  1. findLogs lists the partitions that this broker leads and that have declared queues.
//  2. check reads each queue's progress, and gives up its expired messages (watch.go).
//  3. forgetOldIDs (sweep_ids.go) and deleteFinished (sweep_delete.go) ask the cluster what is still needed, and drop
//     the rest.
//  4. endSweep computes when the next sweep is due.
//
// A watch is the sweeper's state for one queue in one log. To change the queue's progress, a watch "visits" the
// partition as a guest: a member that takes no records. The ids are message ids, by which queues detect duplicates.

const (
	// sweepPeriod is the shortest pause between two sweeps.
	sweepPeriod = time.Second
	// retryMillis is how long the sweeper waits before it retries work that was held back, such as a deletion.
	retryMillis = 5000
	// sweepsAtOnce bounds the partitions that a sweep works on at a time.
	sweepsAtOnce = 8
)

// declarations lists the declared queues of each topic of priority 0, sorted, as of an image.
type declarations struct {
	img    *metadata.Image
	queues hashtrie.Map[string, []string]
}

// declared returns the declarations of an image. It derives them from the last ones.
func (s *Service) declared(img *metadata.Image) *declarations {
	next := s.declarations.Load().advance(img, declaredTopics)
	s.declarations.Store(next)
	return next
}

// advance returns the declarations of another image, in which topicsOf finds the topics of a group. d may be nil.
func (d *declarations) advance(img *metadata.Image, topicsOf func(img *metadata.Image, group string) iter.Seq[string]) *declarations {
	last := d
	if last == nil || last.img.ClusterID != img.ClusterID {
		last = &declarations{img: &metadata.Image{}}
	}
	if last.img == img {
		return last
	}

	groups := img.ChangedGroups(last.img)
	added := map[string][]string{}
	for _, group := range groups {
		for topic := range topicsOf(last.img, group) {
			added[topic] = slices.Clip(added[topic]) // creates the key, so that the topic's list is rebuilt
		}
		for topic := range topicsOf(img, group) {
			added[topic] = append(added[topic], group)
		}
	}

	queues := last.queues
	for topic, list := range added {
		for _, group := range hashtrie.Get(last.queues, topic) {
			if _, changed := slices.BinarySearch(groups, group); !changed {
				list = append(list, group)
			}
		}
		slices.Sort(list)
		if len(list) == 0 || topicname.Internal(topic) {
			queues = hashtrie.Without(queues, topic)
		} else if !slices.Equal(list, hashtrie.Get(last.queues, topic)) {
			queues = hashtrie.With(queues, topic, list)
		}
	}
	return &declarations{img, queues}
}

func declaredTopics(img *metadata.Image, group string) iter.Seq[string] {
	return share.Sources(share.DeclaredTopics(img.GroupConfig(group), img.ClusterID))
}

// of returns the declared queues that read a topic.
func (d *declarations) of(topic string) []string {
	if base := share.BaseTopic(topic); base != topic {
		return slices.Concat(hashtrie.Get(d.queues, base), hashtrie.Get(d.queues, topic))
	}
	return hashtrie.Get(d.queues, topic)
}

func deletesFinished(t *metadata.Topic) bool { return t != nil && share.DeletesFinished(t.Config) }

// KeepsUnfinished reports whether the sweeper, and not their age, decides when a topic's records go.
func (s *Service) KeepsUnfinished(topic string) bool {
	img := s.cfg.Cluster.Image()
	return deletesFinished(img.Topics.Get(topic)) && len(s.declared(img).of(topic)) > 0
}

// ImageChanged tells the service of a new image. It does not block.
func (s *Service) ImageChanged() {
	s.sweepWork.Wake()
	s.reviewWork.Wake()
}

// Lost returns how many unfinished offsets queues have found removed from their logs.
func (s *Service) Lost() int64 { return s.lost.Load() }

// sweeper maintains the partitions that the broker leads: it gives up expired messages, reports those that retention
// has removed, lets groups forget ids, and deletes what all queues have finished.
//
// Appends, changes of metadata and partitions at work wake it. Otherwise it sleeps until something is due, so that an
// idle queue costs next to nothing.
type sweeper struct {
	s    *Service
	logs map[share.Part]*sweptLog
	// img is the image from which logs was built. findLogsAt is when the sweeper rebuilds logs even if the image is
	// unchanged.
	img        *metadata.Image
	findLogsAt int64
	clockLevel int64 // of the clock in the last sweep
	// clocksDisagree is set if the brokers' clocks disagreed in the last sweep, so that expiry used an earlier date.
	clocksDisagree bool
	// unready lists the topics with a replica that does not lead although the image says so.
	unready map[string]bool
	// withIDs has the running partitions that may have ids to forget.
	withIDs map[*partition]struct{}
}

// sweptLog is a partition of a topic with declared queues, for one leader epoch.
type sweptLog struct {
	share.Part
	topic           *metadata.Topic
	log             backend.Partition
	epoch           int32
	start, end      int64
	watches         map[string]*watch // by group
	deletesFinished bool              // deletesFinished(topic)
	workAt          int64             // when the sweeper looks at the log even if it has not changed
	deleteAt        int64             // no deletion is tried before this time
	budget          writeBudget       // for deletions
	changed         atomic.Bool       // start and end may be out of date
	work            *backend.Waiter   // wakes the sweeper
}

// Wake implements backend.Watcher.
func (l *sweptLog) Wake() {
	if !l.changed.Load() {
		l.changed.Store(true)
		l.work.Wake()
	}
}

// Note implements backend.Watcher.
func (l *sweptLog) Note() {}

// sweep runs the sweeper until the service ends.
func (s *Service) sweep() {
	k := &sweeper{
		s: s, img: &metadata.Image{}, logs: map[share.Part]*sweptLog{}, unready: map[string]bool{},
		withIDs: map[*partition]struct{}{},
	}
	defer func() {
		for part := range k.logs {
			k.setLog(part, nil)
		}
	}()

	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for wakeAt := int64(share.Never); ; wakeAt = k.sweepOnce(s.cfg.Cluster.Image()) {
		if pause := s.until(wakeAt) - sweepPeriod; pause > 0 {
			timer.Reset(pause)
			if wakeAt == share.Never {
				timer.Stop()
			}
			select {
			case <-s.sweepWork.Woken():
			case <-timer.C:
			case <-s.ctx.Done():
			}
		}
		k.waitWhileIdle()
		if retry.Sleep(s.ctx, sweepPeriod) != nil {
			return
		}
	}
}

// waitWhileIdle delays the next sweep while a test's cluster is idle, but not beyond the expiry of a message.
func (k *sweeper) waitWhileIdle() {
	if !k.s.cfg.Pace.Idle() {
		return
	}
	now := k.s.now()
	end := now + backoffMillisMax
	for _, l := range k.logs {
		for _, w := range l.watches {
			if w.hasState {
				end = min(end, w.nextExpiryAt)
			}
		}
	}
	ctx, cancel := context.WithTimeout(k.s.ctx, time.Duration(end-now)*time.Millisecond-sweepPeriod)
	defer cancel()
	k.s.cfg.Pace.WaitWhileIdle(ctx)
}

func (s *Service) livePartitions() []*partition {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.mu.partitions))
}

// notifySweeper makes the next sweep look at the partition, which has read records, saved a change or ended.
func (p *partition) notifySweeper() {
	if p.sweeperNotified.Load() || p.sweeperNotified.Swap(true) {
		return
	}
	p.s.dirty.Lock()
	defer p.s.dirty.Unlock()
	p.s.dirty.partitions = append(p.s.dirty.partitions, p)
	p.s.sweepWork.Wake()
}

// sweepOnce does what is due, and returns when the next sweep is.
func (k *sweeper) sweepOnce(img *metadata.Image) (wakeAt int64) {
	reading := k.s.cfg.Clock.Read()
	k.followClockStep(reading)
	now := reading.Now
	if img != k.img || now >= k.findLogsAt || len(k.unready) > 0 {
		k.findLogs(img, now >= k.findLogsAt)
	}

	k.collectDirty()
	var due []*sweptLog
	wakeAt = k.findLogsAt
	for _, l := range k.logs {
		if l.changed.Load() || now >= l.workAt {
			due = append(due, l)
		} else {
			wakeAt = min(wakeAt, l.workAt)
		}
	}

	k.check(due, now)
	wakeAt = min(wakeAt, k.forgetOldIDs(img, due))
	k.deleteFinished(img, due)
	wakeAt = min(wakeAt, k.endSweep(due, now))
	if len(k.unready) > 0 {
		return now
	}
	return wakeAt
}

// check runs the due watches of the logs, sweepsAtOnce at a time.
func (k *sweeper) check(logs []*sweptLog, now int64) {
	var due []*watch
	for _, l := range logs {
		if l.changed.Swap(false) && !l.readBounds() {
			k.unready[l.topic.Name] = false
			continue
		}
		for _, w := range l.watches {
			if now >= w.workAt() && !w.skipUnwanted(now) {
				due = append(due, w)
			}
		}
	}

	var wg sync.WaitGroup
	var taken atomic.Int64
	for range min(len(due), sweepsAtOnce) {
		wg.Go(func() {
			for i := taken.Add(1); i <= int64(len(due)); i = taken.Add(1) {
				due[i-1].checkAndBackOff()
			}
		})
	}
	wg.Wait()
}

// endSweep ends the visits in some logs and prunes the indexes. It returns when the logs or the indexes next need work.
func (k *sweeper) endSweep(logs []*sweptLog, now int64) (wakeAt int64) {
	records := k.s.recordIndexes.prune()
	delays := k.s.delayIndexes.prune()
	wakeAt = share.Never
	if records || delays {
		wakeAt = now + indexIdleMillis
	}
	for _, l := range logs {
		l.workAt = l.nextDeletion(now)
		for _, w := range l.watches {
			w.endVisit()
			l.workAt = min(l.workAt, w.workAt())
		}
		wakeAt = min(wakeAt, l.workAt)
	}
	return wakeAt
}

// collectDirty ends the backoffs of the watches whose partitions were marked dirty since the last sweep.
func (k *sweeper) collectDirty() {
	k.s.dirty.Lock()
	dirty := k.s.dirty.partitions
	k.s.dirty.partitions = nil
	k.s.dirty.Unlock()
	for _, p := range dirty {
		p.sweeperNotified.Store(false)
		p.dropPages()
		k.withIDs[p] = struct{}{}
		if l := k.logs[p.Part]; l != nil && l.watches[p.group] != nil {
			l.watches[p.group].resetBackoff()
			l.workAt = 0
		}
	}
}

// findLogs brings the list of logs and their watches up to date. Unless all is set, it visits only the topics that have
// changed, or whose queues have.
func (k *sweeper) findLogs(img *metadata.Image, all bool) {
	// The keys of topics are the topics to look at. A value is true if the configuration of one of its queues changed.
	before, topics := k.img, k.unready
	k.img = img
	k.unready = map[string]bool{}
	for _, name := range img.ChangedTopics(before) {
		topics[name] = false
	}
	if all || img.BrokersRevision() != before.BrokersRevision() || img.ClusterID != before.ClusterID {
		k.findLogsAt = k.s.now() + backoffMillisMax
		for name := range img.Topics.Keys() {
			topics[name] = false
		}
	}

	bases := map[string]bool{}
	for _, group := range img.ChangedGroups(before) {
		for _, base := range slices.AppendSeq(slices.Collect(declaredTopics(before, group)), declaredTopics(img, group)) {
			bases[base] = true
		}
	}

	for base := range bases {
		for level := range share.PrioritiesMax {
			if name := share.LevelTopic(base, level); img.Topics.Get(name) != nil {
				topics[name] = true
			}
		}
	}

	declared := k.s.declared(img)
	for name, reconfigured := range topics {
		k.findLogsOf(before.Topics.Get(name), img.Topics.Get(name), declared.of(name), reconfigured)
	}
	k.findLogsAt = min(k.findLogsAt, k.s.now()+backoffMillisMax)
	if len(k.logs) == 0 {
		k.findLogsAt = share.Never
	}
}

// findLogsOf is findLogs for one topic, as it was and as it is. Either may be nil.
func (k *sweeper) findLogsOf(before, t *metadata.Topic, groups []string, reconfigured bool) {
	for i := 0; before != nil && i < len(before.Partitions); i++ {
		if t == nil || t.ID != before.ID || i >= len(t.Partitions) {
			k.setLog(share.Part{Topic: before.ID, Index: int32(i)}, nil)
		}
	}
	for i := 0; t != nil && i < len(t.Partitions); i++ {
		var l *sweptLog
		part := share.Part{Topic: t.ID, Index: int32(i)}
		if len(groups) > 0 && k.img.Leader(&t.Partitions[i]) == k.s.cfg.Self && k.img.ReceiverConfigs() {
			if l = k.logOf(part); l == nil {
				k.unready[t.Name] = false
			} else {
				l.setQueues(k.s, t, groups, reconfigured)
			}
		}
		k.setLog(part, l)
	}
}

// setLog sets the log of a partition, or removes it if l is nil, and stops watching the one that it replaces.
func (k *sweeper) setLog(part share.Part, l *sweptLog) {
	if old := k.logs[part]; old != nil && old != l {
		old.log.Unwatch(old)
		k.s.idNeeds.drop(part)
	}
	k.logs[part] = l
	if l == nil {
		delete(k.logs, part)
	}
}

// logOf returns the log of a partition in its present epoch, or nil.
func (k *sweeper) logOf(part share.Part) *sweptLog {
	log := k.s.cfg.Logs.Replica(part.Topic, part.Index)
	if log == nil {
		return nil
	}
	end := logEnd(log, -1)
	l := k.logs[part]
	if end.Code != kerr.None {
		return nil
	}
	if l == nil || l.log != log || l.epoch != end.LeaderEpoch {
		l = &sweptLog{Part: part, log: log, epoch: end.LeaderEpoch, watches: map[string]*watch{}, work: k.s.sweepWork}
		l.budget = newWriteBudget(l.epoch)
		log.Watch(l, false)
	}
	l.changed.Store(true)
	return l
}

func (l *sweptLog) setQueues(s *Service, t *metadata.Topic, groups []string, reconfigured bool) {
	for _, group := range groups {
		if l.watches[group] == nil {
			l.watches[group] = &watch{s: s, sweptLog: l, group: group, settings: settingsCache{topic: l.Topic}}
		} else if reconfigured || l.topic != t {
			l.watches[group].resetBackoff()
		}
	}
	l.topic, l.deletesFinished = t, deletesFinished(t)
	if len(l.watches) > len(groups) {
		maps.DeleteFunc(l.watches, func(group string, _ *watch) bool { return !slices.Contains(groups, group) })
	}
}

// readBounds reads the log's bounds. It returns false if the epoch is over.
func (l *sweptLog) readBounds() bool {
	start := l.log.ListOffset(l.epoch, int64(share.Earliest), false, false)
	end := logEnd(l.log, l.epoch)
	if start.Code != kerr.None || end.Code != kerr.None {
		return false
	}
	if start.Offset != l.start || end.Offset != l.end {
		for _, w := range l.watches {
			w.resetBackoff()
		}
	}
	l.start = start.Offset
	l.end = end.Offset
	return true
}
