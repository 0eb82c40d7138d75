//go:build integration

package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

const (
	// recoveryMax is how long a partition may take to accept records again when the last fault has ended, or to do so
	// at first: a session's end, the registration behind it, and the followers' return.
	recoveryMax = 3 * time.Second
	// lateMax is how long after its response was lost a change of a topic may still take effect.
	lateMax = 3 * time.Second
)

// TestTopicChaos is TestChaos for topics that come and go. Records belong to a topic's id, not to its name: a broker
// that has not heard yet that a topic was deleted goes on taking records for it, and they go with it. Afterwards
// whatever anybody was told about topics that are still there holds: records acknowledged or read are at their offsets,
// none is there twice, each producer's are in order; committed offsets have never gone back; every partition takes
// records within recoveryMax, and nothing is left of deleted topics.
func TestTopicChaos(t *testing.T) {
	eachChaosSeed(t, func(ctx context.Context, t *testing.T, seed uint64) {
		s := &topicChaos{
			t: t, ctx: ctx, seed: seed, stop: make(chan struct{}),
			told: map[logdir.Key]map[int64]string{}, last: map[string]zklayout.ID{}, producers: map[int64]logdir.Key{},
		}
		s.c = startTestCluster(ctx, t, localcluster.Config{Seed: seed, Broker: brokercfg.Config{ReplicaLagTimeMax: 2 * time.Second}})
		s.run()
	})
}

// topicChaos is one run.
type topicChaos struct {
	t    *testing.T
	ctx  context.Context
	c    *localcluster.Cluster
	seed uint64
	stop chan struct{}
	wg   sync.WaitGroup

	mu   sync.Mutex
	told map[logdir.Key]map[int64]string // what was acknowledged or read, by offset
	last map[string]zklayout.ID          // the last topic of each name, zero if that is not known
	// producers has the partition for which each producer id was given out.
	producers     map[int64]logdir.Key
	acked, topics int
	slowest       time.Duration // recovery
}

// worker runs fn with a client and a source of its own.
func (s *topicChaos) worker(n uint64, fn func(r *rawClient, rng *rand.Rand)) {
	s.wg.Go(func() {
		r := newRawClient(s.ctx, s.t, s.c)
		defer r.close()
		fn(r, rand.New(rand.NewPCG(s.seed, n)))
	})
}

// goes says whether to go on, after a pause.
func (s *topicChaos) goes(pauseMax time.Duration, rng *rand.Rand) bool {
	t := time.NewTimer(time.Duration(rng.Int64N(int64(pauseMax))))
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-s.stop:
	case <-s.ctx.Done():
	}
	return false
}

func (s *topicChaos) run() {
	rng := rand.New(rand.NewPCG(s.seed, 0))
	r := newRawClient(s.ctx, s.t, s.c)
	defer r.close()
	r.create("t", 1, 3, nil)
	s.worker(2, func(r *rawClient, rng *rand.Rand) { s.produce(r, rng, "t", 0) }) // it sees every fault
	names := []string{"u", "v"}
	for i, name := range names {
		n := uint64(10 * (i + 1))
		s.worker(n, func(r *rawClient, rng *rand.Rand) { s.recreate(r, rng, name) })
		for part := range int32(2) {
			s.worker(n+1+uint64(part), func(r *rawClient, rng *rand.Rand) { s.produce(r, rng, name, part) })
		}
	}
	s.worker(1, s.commit)
	faults := 0
	for range 25 {
		pause(s.ctx, time.Duration(rng.IntN(1500))*time.Millisecond)
		faults += chaosFault(s.ctx, s.t, s.c, rng)
	}
	chaosEnd(s.ctx, s.t, s.c)
	close(s.stop)
	healed := time.Now()
	s.recovers(r, "t")
	s.wg.Wait()
	require.Less(s.t, time.Since(healed), recoveryMax+lateMax, "what was under way ends")
	for _, name := range append(names, "t") {
		if s.last[name].IsZero() { // if there is one it may be about to go
			pause(s.ctx, lateMax)
			s.create(r, rng, name)
		}
		s.check(r, name, s.recovers(r, name))
	}
	s.checkDisks()
	s.t.Logf("seed %d: %d faults, %d topics, %d records acknowledged, slowest %v", s.seed, faults, s.topics, s.acked, s.slowest)
	require.NotZero(s.t, s.acked)
}

// checkDisks waits until deleted topics are gone, and checks that nothing is left of them.
func (s *topicChaos) checkDisks() {
	testwait.Until(s.t, "tombstones go", func() bool { return len(s.c.Broker(1).View().Image().Tombstones) == 0 })
	for _, id := range s.c.IDs() {
		b := s.c.Broker(id)
		left, err := b.Dirs().All()[0].LogConfig(logdir.Key{}).FS.ReadDir(dataFile(b, topicsDir))
		require.NoError(s.t, err)
		left = slices.DeleteFunc(left, func(name string) bool {
			id, err := zklayout.ParseID(name)
			return err == nil && b.View().Image().TopicByID(id) != nil
		})
		require.Empty(s.t, left, "broker %d keeps what is left of deleted topics", id)
	}
}

// topicOf is the topic for which a broker takes records that are sent to a name, zero if for none, and in which leader
// epoch.
func (s *topicChaos) topicOf(broker int32, name string, part int32) (logdir.Key, int32) {
	b := s.c.Broker(broker)
	if b == nil {
		return logdir.Key{}, -1
	}
	for _, p := range b.ReplicaHost().OfTopic(name) {
		if p.Key().Index == part {
			return p.Key(), p.Role().Epoch
		}
	}
	return logdir.Key{}, -1
}

// tell notes a record that was acknowledged or read: from then on it must stay at this offset.
func (s *topicChaos) tell(of logdir.Key, at int64, value string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.told[of] == nil {
		s.told[of] = map[int64]string{}
	}
	if was, ok := s.told[of][at]; ok && was != value {
		s.t.Errorf("offset %d of %v was %s and is %s", at, of, was, value)
	}
	s.told[of][at] = value
}

// produce writes to whatever topic has the name, as an idempotent producer of its own for each, and reads now and then.
func (s *topicChaos) produce(r *rawClient, rng *rand.Rand, name string, part int32) {
	type stateOf struct {
		producerState
		led int32 // the leader epoch of the last acknowledgement, or a later one
	}
	states := map[logdir.Key]*stateOf{}
	for s.goes(20*time.Millisecond, rng) {
		b := s.c.Broker(1 + rng.Int32N(3)) // it may have old metadata, as clients have
		if b == nil {
			continue
		}
		img := b.View().Image()
		mp := img.Partition(name, part)
		if mp == nil || img.Leader(mp) < 0 {
			continue
		}
		leader := img.Leader(mp)
		of, epoch := s.topicOf(leader, name, part)
		if of == (logdir.Key{}) {
			continue
		}
		if rng.IntN(5) == 0 {
			s.read(r, leader, name, of)
			continue
		}
		state := states[of]
		if state == nil {
			s.mu.Lock()
			state = &stateOf{id: 1001 + int64(len(s.producers))}
			s.producers[state.id] = of
			s.mu.Unlock()
			states[of] = state
		}
		value := fmt.Sprintf("%d-%d", state.id, state.seq)
		p, err := r.produce(leader, name, part, -1, records(&state.producerState, value))
		now, acked := s.topicOf(leader, name, part)
		if err != nil || now != of {
			continue // nobody knows which topic it went to, if to any
		}
		switch kerr.Code(p.ErrorCode) {
		case kerr.None:
			s.tell(of, p.BaseOffset, value)
			state.seq++
			state.led = max(state.led, acked)
			s.mu.Lock()
			s.acked++
			s.mu.Unlock()
		case kerr.OutOfOrderSequenceNumber:
			if epoch < state.led {
				continue // a former leader that has not heard of the next one
			}
			s.t.Errorf("%s-%d: record %s is refused by broker %d with %d, though the one before was acknowledged", name, part, value, leader, p.ErrorCode)
			return
		}
	}
}

// read reads a partition as a consumer.
func (s *topicChaos) read(r *rawClient, leader int32, name string, of logdir.Key) {
	p, err := r.fetch(leader, name, of.Index, 0, 0)
	if now, _ := s.topicOf(leader, name, of.Index); err != nil || p.ErrorCode != 0 || now != of {
		return
	}
	_, err = codec.EachRecord(p.RecordBatches, 0, func(at int64, _, value []byte) { s.tell(of, at, string(value)) })
	if err != nil {
		s.t.Errorf("reading %s-%d: %v", name, of.Index, err)
	}
}

// recreate creates a topic, deletes it and creates it anew, with other partitions. It ends with a topic.
func (s *topicChaos) recreate(r *rawClient, rng *rand.Rand, name string) {
	for {
		id := s.create(r, rng, name)
		if !s.goes(4*time.Second, rng) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.last[name] = id
			return
		}
		req, gone := kmsg.NewPtrDeleteTopicsRequest(), kerr.UnknownTopicID
		req.SetVersion(6)
		req.TimeoutMillis = 1000
		t := kmsg.NewDeleteTopicsRequestTopic()
		byName := id.IsZero() || rng.IntN(2) == 0
		t.TopicID = id
		if byName {
			t.Topic, gone = &name, kerr.UnknownTopicOrPartition
		}
		req.Topics = append(req.Topics, t)
		sure := s.insist(r, rng, req, func(resp kmsg.Response) kerr.Code {
			return kerr.Code(resp.(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode)
		}, gone)
		if !sure && byName {
			pause(s.ctx, lateMax) // or it would delete the next topic of this name
		}
	}
}

// create creates a topic and returns its id, zero if there is one: a controller that is cut off may say so of one that
// is gone.
func (s *topicChaos) create(r *rawClient, rng *rand.Rand, name string) (id zklayout.ID) {
	req := kmsg.NewPtrCreateTopicsRequest()
	req.SetVersion(7)
	req.TimeoutMillis = 1000
	t := kmsg.NewCreateTopicsRequestTopic()
	t.Topic, t.NumPartitions, t.ReplicationFactor = name, 1+rng.Int32N(6), int16(1+rng.IntN(3))
	req.Topics = append(req.Topics, t)
	s.insist(r, rng, req, func(resp kmsg.Response) kerr.Code {
		t := &resp.(*kmsg.CreateTopicsResponse).Topics[0]
		id = t.TopicID
		return kerr.Code(t.ErrorCode)
	}, kerr.TopicAlreadyExists)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.topics++
	return id
}

// insist has any broker carry out a request until one says that it has, or that there is nothing to do. It returns
// false if it may have been carried out more than once.
func (s *topicChaos) insist(r *rawClient, rng *rand.Rand, req kmsg.Request, code func(kmsg.Response) kerr.Code, done kerr.Code) bool {
	for sure := true; ; sure = false {
		resp, err := r.try(1+rng.Int32N(3), req)
		if err == nil && (code(resp) == kerr.None || code(resp) == done) {
			return sure
		}
		pause(s.ctx, 20*time.Millisecond)
		if s.ctx.Err() != nil {
			return false
		}
	}
}

// commit commits one offset after the other.
func (s *topicChaos) commit(r *rawClient, rng *rand.Rand) {
	for offset := int64(0); s.goes(200*time.Millisecond, rng); offset++ {
		if code := r.commit("g", "", -1, offset); code != kerr.None {
			s.t.Errorf("committing %d: %d", offset, code)
			return
		}
		began := time.Now()
		for got := r.committed("g"); got != offset; got = r.committed("g") {
			// A former coordinator that does not know its successor responds with stale offsets, at most until the
			// faults are over.
			if got > offset || time.Since(began) > time.Minute {
				s.t.Errorf("offset %d is committed, not %d", got, offset)
				return
			}
			pause(s.ctx, 20*time.Millisecond)
		}
	}
}

// recovers waits until every partition of the topic that has a name takes records, and returns the topic.
func (s *topicChaos) recovers(r *rawClient, name string) (t *metadata.Topic) {
	healed := time.Now()
	s.mu.Lock()
	id := s.last[name]
	s.mu.Unlock()
	testwait.Until(s.t, "the last topic that was created as "+name+" is there", func() bool {
		t = s.c.Broker(1).View().Image().Topics.Get(name) // a broker that was cut off may still have an earlier one
		return t != nil && (id.IsZero() || t.ID == id)
	})
	for i := range t.Partitions {
		r.mustProduce(name, int32(i), -1, records(nil, "last"))
		require.Less(s.t, time.Since(healed), recoveryMax, "%s-%d takes records again", name, i)
	}
	s.slowest = max(s.slowest, time.Since(healed))
	return t
}

// check checks what is in the topic that has a name in the end.
func (s *topicChaos) check(r *rawClient, name string, t *metadata.Topic) {
	for i := range t.Partitions {
		of := logdir.Key{Topic: t.ID, Index: int32(i)}
		all := r.readAll(s.c.Leader(name, of.Index), name, of.Index)
		next := map[int64]int32{}
		for at := range int64(len(all)) {
			var id int64
			var seq int32
			if _, err := fmt.Sscanf(all[at], "%d-%d", &id, &seq); err != nil {
				continue
			}
			// A request names its topic, so one that was under way may have reached the next topic of that name.
			// Only one record of a producer is under way at a time.
			if _, seen := next[id]; !seen && s.producers[id].Topic != t.ID {
				next[id] = seq
			}
			require.Equal(s.t, next[id], seq, "%s-%d at %d: %s is there twice or not in its place", name, i, at, all[at])
			next[id]++
		}
		for at, value := range s.told[of] {
			require.Equal(s.t, value, all[at], "at offset %d of %s-%d, topic %v", at, name, i, t.ID)
		}
	}
}
