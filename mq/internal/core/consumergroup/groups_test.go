package consumergroup

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
)

// Members join, leave, die and resubscribe, topics change, coordinators are replaced, writes fail and responses are
// lost. No partition ever has two owners, epochs never decrease, every partition has an owner in the end, and loading
// the log reproduces the groups.
func TestHistories(t *testing.T) {
	for _, seed := range sim.Seeds(t, "1-100", "1-100") {
		if !t.Run(fmt.Sprint(seed), func(t *testing.T) { history(t, seed) }) {
			t.Fatalf("go test ./mq/internal/core/consumergroup -run TestHistories -seeds %d", seed)
		}
	}
}

func history(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 0))
	s := newWorld(t, rng, testTopics{"a": 1 + rng.IntN(10), "b": rng.IntN(5), "other": 3})
	s.faults = rng.IntN(3) * 5
	for n := range 60 {
		switch rng.IntN(12) {
		case 0, 1, 2:
			c := s.client(fmt.Sprint("m", n), []string{"g", "h"}[rng.IntN(2)])
			c.subscribe(rng)
			if instance := fmt.Sprint("i", rng.IntN(9)); !slices.ContainsFunc(s.clients, func(o *simClient) bool { return !o.dead && o.instance == instance }) {
				c.instance = instance
			}
		case 3:
			if c := s.any(); c != nil {
				c.leave(LeaveEpoch)
			}
		case 4:
			if c := s.any(); c != nil && c.instance != "" {
				c.leave(PauseEpoch)
			}
		case 5:
			if c := s.any(); c != nil {
				c.dead = true
			}
		case 6:
			if c := s.any(); c != nil && !c.asking {
				c.subscribe(rng)
				c.whole = true
			}
		case 7:
			topics := testTopics{}
			for _, name := range s.topics.TopicNames() {
				topics[name] = s.topics[name] + rng.IntN(2)
			}
			topics[fmt.Sprint("t", rng.IntN(9))] = 2
			if rng.IntN(3) == 0 {
				delete(topics, "b")
			}
			s.topics = topics
			s.m.SetTopics(&topics)
		case 8:
			if rng.IntN(4) == 0 {
				s.load()
			}
		}
		for range rng.IntN(20) {
			s.step(rng.Int64N(1000))
		}
	}
	s.faults = 0
	for range 2000 {
		s.step(100)
		if s.settled() {
			break
		}
	}
	if !s.settled() {
		for _, c := range s.clients {
			if !c.dead {
				t.Logf("%s in %s: epoch %d, has %v, is to have %v, last told %v", c.id, c.group, c.epoch, c.owned, c.assignment, c.last)
			}
		}
		t.Fatalf("still not settled:\n%s", dump(s.m))
	}
	for len(s.queue) > 0 {
		s.write(1)
	}
	require.Equal(t, dump(s.m), dump(s.reload(s.log)), "a machine loaded from the log")
	require.Equal(t, dump(s.m), dump(s.reload(compacted(s.log))), "a machine loaded from the compacted log")
}

// any returns one of the clients that are alive, or nil.
func (s *world) any() *simClient {
	alive := slices.DeleteFunc(slices.Clone(s.clients), func(c *simClient) bool { return c.dead })
	if len(alive) == 0 {
		return nil
	}
	return alive[s.rng.IntN(len(alive))]
}

// subscribe has a client subscribe to something else.
func (c *simClient) subscribe(rng *rand.Rand) {
	c.topics, c.regex = nil, ""
	for _, name := range []string{"a", "b", "missing"} {
		if rng.IntN(2) == 0 {
			c.topics = append(c.topics, name)
		}
	}
	if rng.IntN(4) == 0 {
		c.regex = []string{"t.*", "a|other", "t[1-5]"}[rng.IntN(3)]
	}
}

// compacted returns the last record of each key, without tombstones.
func compacted(log []fsm.Record) []fsm.Record {
	last := map[string]int{}
	for i, r := range log {
		last[string(r.Key)] = i
	}
	var out []fsm.Record
	for i, r := range log {
		if last[string(r.Key)] == i && r.Value != nil {
			out = append(out, r)
		}
	}
	return out
}

// After a join, a group of a thousand members settles within one regular heartbeat of each member, plus one more of
// each member that must revoke a partition.
func TestThousandMembersSettleWithinAnInterval(t *testing.T) {
	s := newWorld(t, rand.New(rand.NewPCG(1, 1)), testTopics{"a": 3000})
	for i := range 1000 {
		s.client(fmt.Sprintf("m%03d", i), "g", "a")
	}
	for range 600 {
		s.step(100)
		if s.settled() {
			break
		}
	}
	require.True(t, s.settled())
	require.Less(t, s.beats, 30_000, "heartbeats until a thousand new members were settled")
	for _, c := range s.clients { // members that did not start at once
		c.next = s.now + s.rng.Int64N(testConfig.HeartbeatInterval)
	}
	for range 60 {
		s.step(100)
		s.write(len(s.queue))
	}
	for _, c := range s.clients {
		c.beats = 0
	}
	s.client("newcomer", "g", "a").heartbeat()
	for range testConfig.HeartbeatInterval / 100 {
		s.step(100)
		s.write(len(s.queue))
	}
	require.True(t, s.settled())
	moved := 0
	for _, c := range s.clients[:1000] {
		require.LessOrEqual(t, c.beats, 3)
		if len(c.owned) != 3 {
			moved++
		}
	}
	require.Equal(t, 2, moved, "members that gave something to the newcomer")
}
