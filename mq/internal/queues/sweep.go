package queues

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/delay"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

const (
	// sweepPeriod is the pause between two sweeps.
	sweepPeriod = time.Second
	// heldMillis is how long the sweeper leaves alone a partition whose deletion or ids something else has held back.
	heldMillis = 5000
	// sweepsAtOnce bounds the partitions that a sweep works on at a time.
	sweepsAtOnce = 8
)

// declarations lists the declared queues of each topic of priority 0, as of an image.
type declarations struct {
	img    *meta.Image
	queues map[string][]string
}

func (s *Service) declared(img *meta.Image) map[string][]string {
	if d := s.declarations.Load(); d != nil && d.img.SameGroupConfigs(img) && d.img.ClusterID == img.ClusterID {
		return d.queues
	}
	queues := map[string][]string{}
	for _, group := range img.ConfiguredGroups() {
		for topic := range share.Sources(share.DeclaredTopics(img.GroupConfig(group), img.ClusterID)) {
			if !backend.InternalTopic(topic) {
				queues[topic] = append(queues[topic], group)
			}
		}
	}
	s.declarations.Store(&declarations{img, queues})
	return queues
}

// queuesOf returns the declared queues that read a topic.
func queuesOf(declared map[string][]string, topic string) []string {
	if base := share.BaseTopic(topic); base != topic {
		return slices.Concat(declared[base], declared[topic])
	}
	return declared[topic]
}

func deletesFinished(t *meta.Topic) bool { return t != nil && share.DeletesFinished(t.Config) }

// KeepsUnfinished reports whether the sweeper, and not their age, decides when a topic's records go.
func (s *Service) KeepsUnfinished(topic string) bool {
	img := s.cfg.Cluster.Image()
	return deletesFinished(img.Topics[topic]) && len(queuesOf(s.declared(img), topic)) > 0
}

// ImageChanged tells the service of a new image. It does not block.
func (s *Service) ImageChanged() { s.sweepWork.Wake() }

// Lost returns how many unfinished offsets queues have found removed from their logs.
func (s *Service) Lost() int64 { return s.lost.Load() }

// sweeper does for the partitions that the broker leads what no fetch does: it gives up expired messages, reports those
// that retention has removed, lets groups forget ids, and deletes what all queues have finished.
type sweeper struct {
	s    *Service
	logs map[share.Part]*sweptLog
}

// sweptLog is a partition of a topic with declared queues, for one leader epoch.
type sweptLog struct {
	share.Part
	topic      *meta.Topic
	log        backend.Partition
	epoch      int32
	start, end int64
	watches    map[string]*watch // by group
	deleteAt   int64             // no deletion is tried before this time
}

// sweep runs the sweeper until the service ends. It sleeps for as long as the broker has no queue to look after.
func (s *Service) sweep() {
	k := &sweeper{s: s}
	for {
		select {
		case <-s.sweepWork.Woken():
		case <-s.ctx.Done():
			return
		}
		for busy := s.hasQueues(); busy; busy = s.hasQueues() {
			if retry.Sleep(s.ctx, sweepPeriod) != nil {
				return
			}
			k.round(s.cfg.Cluster.Image())
		}
		k.logs = nil
	}
}

func (s *Service) hasQueues() bool {
	return len(s.declared(s.cfg.Cluster.Image())) > 0 || len(s.livePartitions()) > 0
}

func (s *Service) livePartitions() []*partition {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.mu.partitions))
}

func (k *sweeper) round(img *meta.Image) {
	k.findLogs(img)
	var wg sync.WaitGroup
	slots, now := make(chan struct{}, sweepsAtOnce), millis()
	for _, l := range k.logs {
		for _, w := range l.watches {
			if w.hasWork(now) {
				slots <- struct{}{}
				wg.Go(func() {
					w.tend()
					<-slots
				})
			}
		}
	}
	wg.Wait()
	k.release(img)
	for _, l := range k.logs {
		for _, w := range l.watches {
			w.leave()
		}
	}
}

// findLogs brings the list of logs and their watches up to date.
func (k *sweeper) findLogs(img *meta.Image) {
	before, declared := k.logs, k.s.declared(img)
	if k.logs = make(map[share.Part]*sweptLog, len(before)); !img.Wishes() {
		return
	}
	for base := range declared {
		for level := range share.PrioritiesMax {
			t := img.Topics[share.LevelTopic(base, level)]
			if t == nil && level > 0 {
				break
			}
			for i := 0; t != nil && i < len(t.Partitions); i++ {
				if part := (share.Part{Topic: t.ID, Index: int32(i)}); img.Leader(&t.Partitions[i]) == k.s.cfg.Self {
					k.addLog(before[part], t, part, queuesOf(declared, t.Name))
				}
			}
		}
	}
}

func (k *sweeper) addLog(l *sweptLog, t *meta.Topic, part share.Part, groups []string) {
	log := k.s.cfg.Logs.Replica(part.Topic, part.Index)
	if log == nil {
		return
	}
	end := logEnd(log, -1)
	if end.Code != kerr.None || end.Offset == 0 {
		return
	}
	if l == nil || l.log != log || l.epoch != end.LeaderEpoch {
		l = &sweptLog{Part: part, log: log, epoch: end.LeaderEpoch, watches: map[string]*watch{}}
	}
	l.topic, l.start, l.end = t, log.ListOffset(l.epoch, int64(share.Earliest), false, false).Offset, end.Offset
	for _, group := range groups {
		if l.watches[group] == nil {
			l.watches[group] = &watch{s: k.s, sweptLog: l, group: group}
		}
	}
	if len(l.watches) > len(groups) {
		maps.DeleteFunc(l.watches, func(group string, _ *watch) bool { return !slices.Contains(groups, group) })
	}
	k.logs[part] = l
}

// finished returns the offset below which the log's declared queues need nothing.
func (l *sweptLog) finished() int64 {
	floor := l.end
	for _, w := range l.watches {
		floor = min(floor, w.state.Needs())
	}
	return floor
}

// release asks the cluster what it still needs, and then deletes finished records and forgets old ids.
func (k *sweeper) release(img *meta.Image) {
	var q share.Survey
	var logs []*sweptLog
	now := millis()
	for _, l := range k.logs {
		if deletesFinished(l.topic) && now >= l.deleteAt && l.finished() > l.start {
			logs, q.Positions = append(logs, l), append(q.Positions, l.topic.Name)
		}
	}
	stale := map[*partition]string{}
	for _, p := range k.s.livePartitions() {
		if t := img.TopicByID(p.Topic); t != nil && p.hasOldIDs(now) {
			stale[p], q.Delays = t.Name, append(q.Delays, t.Name)
		}
	}
	if len(logs)+len(stale) == 0 {
		return
	}
	needs := share.NewNeeds()
	if img.Wishes() { // a broker of an earlier release would not answer, and its delayed messages tell no time of sending
		slices.Sort(q.Positions)
		slices.Sort(q.Delays)
		needs = k.s.survey(img, &share.Survey{Positions: slices.Compact(q.Positions), Delays: slices.Compact(q.Delays)})
	}
	for p, topic := range stale {
		if needs.Await(topic, now); !img.Wishes() || complete(img, needs, delay.Topic) {
			p.forget(now, needs.Sent[topic]-transitMillis)
		}
	}
	for _, l := range logs {
		if complete(img, needs, backend.OffsetsTopic, backend.ShareTopic) {
			k.deleteBelow(l, needs.Floor(l.topic.Name, l.Index, l.finished()))
		}
	}
}

func (k *sweeper) deleteBelow(l *sweptLog, floor int64) {
	if floor <= l.start {
		l.deleteAt = millis() + heldMillis
		return
	}
	img := k.s.cfg.Cluster.Image() // a queue may have been declared during the survey
	unknown := slices.ContainsFunc(queuesOf(k.s.declared(img), l.topic.Name), func(group string) bool { return l.watches[group] == nil })
	if t := img.TopicByID(l.Topic); !unknown && deletesFinished(t) && k.s.cfg.Cluster.Rules(img, t).Deletes {
		_, _ = l.log.DeleteRecords(floor) // the next sweep tries again
	}
}

// hasOldIDs reports whether the group remembers ids beyond their window, and has not just been told to keep them.
func (p *partition) hasOldIDs(now int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.mu.core
	return c != nil && now >= p.mu.forgetAt && c.ForgetAt() != 0 && now-transitMillis >= c.ForgetAt()
}

// forget lets the group forget the ids that no message sent from a time on can repeat.
func (p *partition) forget(now, sent int64) {
	end := logEnd(p.log, p.epoch)
	p.lock()
	defer p.unlock()
	if p.mu.forgetAt = now + heldMillis; end.Code == kerr.None {
		p.mu.core.Forget(end.Offset, sent)
	}
}
