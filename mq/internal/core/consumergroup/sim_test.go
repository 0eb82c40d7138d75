package consumergroup

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// testTopics holds the partition count of each topic.
type testTopics map[string]int

func topicID(name string) (id zklayout.ID) {
	copy(id[:], name+strings.Repeat(".", 16))
	return id
}

func (t testTopics) Topic(name string) (zklayout.ID, int, bool) {
	n, ok := t[name]
	return topicID(name), n, ok
}

func (t testTopics) TopicNames() []string { return slices.Sorted(maps.Keys(t)) }

var testConfig = Config{SessionTimeout: 45_000, HeartbeatInterval: 5000}

// world has a machine, its log, and clients. It is stepped by time.
type world struct {
	t      *testing.T
	rng    *rand.Rand
	now    int64
	topics testTopics
	m      *Groups
	log    []fsm.Record
	// queue are writes in flight.
	queue   []fsm.Write
	token   fsm.Token
	replies map[fsm.Token]func(any)
	clients []*simClient
	// faults is the percentage of writes that fail and of responses that are lost.
	faults int
	epochs map[string]int32
	// beats counts the heartbeats.
	beats int
}

func newWorld(t *testing.T, rng *rand.Rand, topics testTopics) *world {
	s := &world{t: t, rng: rng, now: 1_000_000, topics: topics, replies: map[fsm.Token]func(any){}, epochs: map[string]int32{}}
	s.load()
	return s
}

// load begins with what the log holds.
func (s *world) load() {
	s.m = s.reload(s.log)
	s.queue = nil
	for _, token := range slices.Sorted(maps.Keys(s.replies)) {
		s.replies[token](refused(kerr.NotCoordinator, ""))
	}
	clear(s.replies)
}

// reload returns a machine that has read a log.
func (s *world) reload(log []fsm.Record) *Groups {
	m := NewGroups(testConfig, classicgroup.Config{})
	for i, r := range log {
		require.NoError(s.t, m.Load(int64(i), r.Key, r.Value))
	}
	m.SetTopics(new(s.topics))
	m.Tick(s.now)
	return m
}

// act carries out the machine's effects.
func (s *world) act() {
	for rd, ok := s.m.Ready(); ok; rd, ok = s.m.Ready() {
		s.queue = append(s.queue, rd.Writes...)
		for _, r := range rd.Replies {
			fn := s.replies[r.Token]
			delete(s.replies, r.Token)
			require.NotNil(s.t, fn, "two replies to one request")
			fn(r.Value)
		}
	}
}

// write has some writes of the queue reach the log.
func (s *world) write(n int) {
	for ; n > 0 && len(s.queue) > 0; n-- {
		w := s.queue[0]
		s.queue = s.queue[1:]
		code, offset := kerr.None, int64(len(s.log))
		if s.rng.IntN(100) < s.faults {
			code = kerr.CoordinatorNotAvailable
		}
		if code == kerr.None || s.rng.IntN(2) == 0 {
			s.log = append(s.log, w.Records...)
		}
		s.m.Written(w.ID, offset, code)
		s.act()
	}
}

// step moves time by some milliseconds.
func (s *world) step(ms int64) {
	s.now += ms
	s.m.Tick(s.now)
	s.act()
	for _, c := range s.clients {
		if !c.asking && !c.dead && s.now >= c.next {
			c.heartbeat()
		}
	}
	s.write(1 + s.rng.IntN(len(s.queue)+1))
	s.check()
}

// check verifies the invariants.
func (s *world) check() {
	type owned struct {
		group string
		Partition
	}
	owners := map[owned]string{}
	for _, c := range s.clients {
		for _, p := range c.owned {
			key := owned{c.group, p}
			if owners[key] != "" && !c.dead {
				require.Failf(s.t, "two owners", "%v: %s and %s", key, owners[key], c.id)
			}
			if !c.dead {
				owners[key] = c.id
			}
		}
	}
	for _, e := range s.m.sortedGroups {
		require.GreaterOrEqual(s.t, e.epoch, s.epochs[e.name], "the epoch of %s went back", e.name)
		require.LessOrEqual(s.t, e.targetEpoch, e.epoch)
	}
}

// settled reports whether all groups are stable, and each partition is with a member that subscribes to it.
func (s *world) settled() bool {
	owned := map[string]map[Partition]bool{}
	for _, c := range s.clients {
		if owned[c.group] == nil {
			owned[c.group] = map[Partition]bool{}
		}
		for _, p := range c.owned {
			owned[c.group][p] = owned[c.group][p] || !c.dead
		}
	}
	for _, e := range s.m.sortedGroups {
		if e.deleted || len(e.sortedMembers) == 0 {
			continue
		}
		if e.state() != "Stable" {
			return false
		}
		topics, _ := e.Subscribed()
		for name := range topics {
			for i := range s.topics[name] {
				if !owned[e.name][Partition{topicID(name), int32(i)}] {
					return false
				}
			}
		}
	}
	return len(s.queue) == 0 && !slices.ContainsFunc(s.clients, func(c *simClient) bool { return c.epoch == 0 && !c.dead })
}

// simClient behaves like a real member: it takes time to revoke partitions, and then reports that at once.
type simClient struct {
	s                   *world
	id, instance, group string
	topics              []string
	regex               string
	epoch               int32
	owned, assignment   []Partition
	next, givenAt       int64
	asking, dead        bool
	// whole makes the next heartbeat carry all fields, after an error. changed makes it carry the owned partitions.
	whole, changed bool
	beats          int
	last           HeartbeatReply
}

func (s *world) client(id, group string, topics ...string) *simClient {
	c := &simClient{s: s, id: id, group: group, topics: topics, next: s.now, whole: true}
	s.clients = append(s.clients, c)
	return c
}

func (c *simClient) heartbeat() {
	hb := Heartbeat{MemberID: c.id, Epoch: c.epoch, InstanceID: c.instance, RebalanceTimeout: -1, ClientID: "sim", ClientHost: "/127.0.0.1"}
	if c.assignment != nil && c.s.now >= c.givenAt { // it has given back what it was to, and takes what is new
		c.changed = c.changed || !slices.Equal(c.owned, c.assignment)
		c.owned, c.assignment = c.assignment, nil
	}
	if c.whole || c.epoch == JoinEpoch {
		hb.RebalanceTimeout, hb.Topics, hb.Regex = 60_000, c.topics, &c.regex
		if hb.Topics == nil {
			hb.Topics = []string{}
		}
	}
	if c.whole || c.changed || c.epoch == JoinEpoch {
		hb.Owned = append([]Partition{}, c.owned...)
	}
	c.asking = true
	c.beats++
	c.s.beats++
	whole, changed := c.whole, c.changed
	c.whole, c.changed = false, false
	lost := c.s.rng.IntN(100) < c.s.faults
	c.s.token++
	hb.Token = c.s.token
	c.s.replies[hb.Token] = func(v any) {
		r := v.(HeartbeatReply)
		c.asking = false
		if lost {
			r = refused(kerr.RequestTimedOut, "")
		}
		c.whole, c.changed = whole && r.Code != kerr.None, changed && r.Code != kerr.None
		c.receive(r)
	}
	c.s.m.ConsumerHeartbeat(c.s.now, c.group, hb)
	c.s.act()
}

// receive takes the response to a heartbeat.
func (c *simClient) receive(r HeartbeatReply) {
	c.last = r
	switch r.Code {
	case kerr.None:
		require.True(c.s.t, r.Epoch >= c.epoch, "the epoch of member %s went from %d to %d", c.id, c.epoch, r.Epoch)
		require.Positive(c.s.t, r.Epoch)
		c.epoch, c.next = r.Epoch, c.s.now+r.Interval
		if r.Assignment != nil {
			c.assignment, c.givenAt = r.Assignment, c.s.now
			if c.s.faults > 0 {
				c.givenAt += c.s.rng.Int64N(3000)
			}
			if !slices.Equal(c.assignment, c.owned) {
				c.next = c.givenAt
			}
		}
	case kerr.FencedMemberEpoch, kerr.UnknownMemberID:
		c.epoch, c.owned, c.assignment, c.next = 0, nil, nil, c.s.now
	case kerr.UnreleasedInstanceID, kerr.GroupIDNotFound:
		c.epoch, c.owned, c.assignment, c.next = 0, nil, nil, c.s.now+500
	default:
		require.True(c.s.t, r.Code.Retriable(), "%v: %s", r.Code, r.Message)
		c.whole, c.next = true, c.s.now+100
	}
}

// leave has a client end, in order.
func (c *simClient) leave(epoch int32) {
	c.dead, c.owned, c.assignment = true, nil, nil
	c.s.token++
	c.s.replies[c.s.token] = func(any) {}
	c.s.m.ConsumerHeartbeat(c.s.now, c.group, Heartbeat{Token: c.s.token, MemberID: c.id, InstanceID: c.instance, Epoch: epoch, RebalanceTimeout: -1})
	c.s.act()
}

// dump prints all of a machine's state that its records hold.
func dump(m *Groups) string {
	var b strings.Builder
	for _, e := range m.sortedGroups {
		fmt.Fprintf(&b, "%s epoch %d target %d hash %x\n", e.name, e.epoch, e.targetEpoch, uint64(e.topicsHash))
		for _, m := range e.sortedMembers {
			fmt.Fprintf(&b, " %s %+v epoch %d previous %d state %d\n  has %v gives %v\n  target %v\n",
				m.id, m.profile, m.epoch, m.previousEpoch, m.state, m.assigned, m.toRevoke, m.target)
		}
		for _, expr := range slices.Sorted(maps.Keys(e.patterns)) {
			fmt.Fprintf(&b, " %q %d %v\n", expr, e.patterns[expr].members, e.patterns[expr].topics)
		}
	}
	return b.String()
}
