package queuehost

import (
	"context"
	"encoding/json"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/queue/delay"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// Before a leader deletes finished records or forgets ids, it must know what other groups and delayed messages still
// need. That knowledge is spread over the leaders of the internal topics. queryNeeds asks them all, and each says which
// partitions its response covers. Callers act only if every partition is covered.

// transitMillis is how long a message may take from its timestamp until it can be read.
const transitMillis = 2000

// sendings is the part of a mover's state that surveys and administrative requests use.
type sendings struct {
	epoch   int32
	strikes chan *strikeCall // the sender then wakes work
	work    *backend.Waiter

	mu sync.Mutex
	delay.Sendings
	// The mover had read its log up to the offset indexed at the time indexedAt, which is 0 before its first pass.
	indexed, indexedAt int64
	delivered, pruneAt int64 // delivered is delay.DeliveredBefore; pruneAt is when publish next applies it
}

// register makes the mover visible to surveys, until unregister is called.
func (m *mover) register(work *backend.Waiter) (unregister func()) {
	s := m.s
	s.mu.Lock()
	defer s.mu.Unlock()
	m.sendings = &sendings{epoch: m.epoch, strikes: make(chan *strikeCall, 1), work: work, Sendings: delay.Sendings{}}
	if last := s.mu.sendings[m.log]; last == nil || last.epoch <= m.epoch {
		s.mu.sendings[m.log] = m.sendings
	}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.mu.sendings[m.log] == m.sendings {
			delete(s.mu.sendings, m.log)
		}
	}
}

// index passes a page of new messages to the schedule, the staging and the sendings.
func (m *mover) index(page *share.Page) {
	m.Index(page)
	m.staging.Index(page)
	m.sendings.mu.Lock()
	defer m.sendings.mu.Unlock()
	m.sendings.Index(page)
	m.sendings.delivered = 0 // until the next publish
}

// publish tells surveys that the mover has indexed what its log had at a time.
func (m *mover) publish(at int64) {
	w := m.sendings
	w.mu.Lock()
	defer w.mu.Unlock()
	w.indexed, w.indexedAt, w.delivered = m.Indexed(), at, delay.DeliveredBefore(m.Schedule, m.outbox)
	if staged, ok := m.staging.Wants(); ok { // the sendings lack staged messages
		w.indexed, w.indexedAt = min(w.indexed, staged), min(at, m.staging.Since())
	}
	if at >= w.pruneAt { // a busy mover passes here for every message
		w.Delivered(w.delivered)
		w.pruneAt = at + trimPeriod
	}
}

// Survey implements backend.ShareStates.
func (s *Service) Survey(q *share.Survey) *share.Needs {
	img, n := s.cfg.Cluster.Image(), share.NewNeeds()
	names, partitions := map[zklayout.ID]string{}, map[string]int32{}
	for _, name := range q.Positions {
		if t := img.Topics.Get(name); t != nil {
			names[t.ID], partitions[name] = name, int32(len(t.Partitions))
		}
	}
	if len(q.Positions) > 0 {
		n.Covered[backend.OffsetsTopic] = s.cfg.Cluster.Positions(partitions, string(q.Except), n.Keep)
		s.surveyStores(names, string(q.Except), n)
	}

	if len(q.Except) > 0 { // a coordinator's image is the first to have its declarations
		s.surveyConfigs(img, q, n)
	}
	_, count, _ := img.Topic(delay.Topic)
	if len(q.Delays) > 0 {
		for index := range int32(count) {
			s.surveyDelays(index, q.Delays, n)
		}
	}
	return n
}

func (s *Service) surveyStores(names map[zklayout.ID]string, except string, n *share.Needs) {
	for _, shard := range s.Stores.Shards() {
		code := shard.Do(func(store *share.Store, _ int64) {
			store.EachNeed(except, func(part share.Part, offset int64) {
				if name := names[part.Topic]; name != "" {
					n.Keep(name, part.Index, offset)
				}
			})
		})
		if code == kerr.None {
			n.Covered[backend.ShareTopic] = append(n.Covered[backend.ShareTopic], shard.Partition())
		}
	}
}

func (s *Service) surveyDelays(index int32, topics []string, n *share.Needs) {
	log, code := s.cfg.Logs.Find(delay.Topic, index)
	s.mu.Lock()
	w := s.mu.sendings[log]
	s.mu.Unlock()
	if code != kerr.None || w == nil {
		return
	}

	now, end := s.now(), logEnd(log, w.epoch)
	w.mu.Lock()
	defer w.mu.Unlock()
	if end.Code != kerr.None || w.indexedAt == 0 {
		return
	}
	if w.indexed < end.Offset {
		now = w.indexedAt
	}

	w.Delivered(w.delivered)
	for _, topic := range topics {
		n.Await(topic, w.Oldest(topic, now))
	}
	n.Covered[delay.Topic] = append(n.Covered[delay.Topic], index)
}

// queryNeeds asks the leaders of the internal topics that a survey concerns. Those that do not respond leave it
// incomplete.
func (s *Service) queryNeeds(img *metadata.Image, q *share.Survey) *share.Needs {
	leaders := map[int32]bool{}
	for name, asked := range map[string][]string{backend.OffsetsTopic: q.Positions, backend.ShareTopic: q.Positions, delay.Topic: q.Delays} {
		if t := img.Topics.Get(name); t != nil && len(asked) > 0 {
			for i := range t.Partitions {
				leaders[img.Leader(&t.Partitions[i])] = true
			}
		}
	}

	delete(leaders, zklayout.NoLeader)
	ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
	defer cancel()
	text, _ := json.Marshal(q) // lists of strings always encode
	answers := make(chan *share.Needs, len(leaders))
	for broker := range leaders {
		s.wg.Go(func() {
			if broker == s.cfg.Self {
				answers <- s.Survey(q)
			} else {
				answers <- s.surveyBroker(ctx, broker, text)
			}
		})
	}

	all := share.NewNeeds()
	for range leaders {
		all.Add(<-answers)
	}
	return all
}

func (s *Service) surveyBroker(ctx context.Context, broker int32, survey []byte) *share.Needs {
	req, n := kmsg.NewPtrWriteShareGroupStateRequest(), new(share.Needs)
	req.UnknownTags.Set(share.SurveyTag, survey)
	resp, err := s.cfg.Cluster.Ask(ctx, broker, req)
	if err != nil || json.Unmarshal(wire.Tagged(&resp.(*kmsg.WriteShareGroupStateResponse).UnknownTags, share.SurveyTag), n) != nil {
		return new(share.Needs)
	}
	return n
}

// complete reports whether every partition of some internal topics has answered.
func complete(img *metadata.Image, n *share.Needs, topics ...string) bool {
	for _, name := range topics {
		if _, count, _ := img.Topic(name); len(n.Covered[name]) < count {
			return false
		}
	}
	return true
}
