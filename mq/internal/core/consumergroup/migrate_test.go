package consumergroup

import (
	"encoding/hex"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

var subscription = (&kmsg.ConsumerMemberMetadata{Topics: []string{"a"}}).AppendTo(nil)

func assignment(userData string, partitions ...int32) []byte {
	a := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: "a", Partitions: partitions}}, UserData: []byte(userData)}
	return a.AppendTo(nil)
}

// classicGroup makes g a stable classic group of the member c.
func (s *world) classicGroup(protocolType string, p classicgroup.Protocol, assigned []byte) {
	require.Zero(s.t, ask[classicgroup.JoinReply](s, func(token fsm.Token) {
		s.m.Join(s.now, "g", classicgroup.Join{Token: token, NewMemberID: "c", SessionTimeout: 10_000, RebalanceTimeout: 1000, ProtocolType: protocolType, Protocols: []classicgroup.Protocol{p}})
	}).Code)
	require.Zero(s.t, ask[classicgroup.SyncReply](s, func(token fsm.Token) {
		s.m.Sync(s.now, "g", classicgroup.Sync{Token: token, MemberID: "c", Generation: 1, Assignments: []classicgroup.Assignment{{MemberID: "c", Data: assigned}}})
	}).Code)
}

func TestGroupsThatStayClassic(t *testing.T) {
	for _, c := range []struct {
		protocolType, why  string
		metadata, assigned []byte
	}{
		{"connect", "no usable subscription", subscription, nil},
		{"consumer", "no usable subscription", []byte("?"), nil},
		{"consumer", "more than partitions", subscription, assignment("tasks", 0)},
	} {
		s := quietWorld(t, testTopics{"a": 2})
		s.classicGroup(c.protocolType, classicgroup.Protocol{Name: "custom", Metadata: c.metadata}, c.assigned)
		r := s.beat(joining("m", "a"))
		require.Equal(t, kerr.GroupIDNotFound, r.Code)
		require.Contains(t, r.Message, c.why)
		require.Zero(t, s.m.Heartbeat(s.now, "g", "c", "", 1), "the group has not noticed")
	}
}

// The log records the outcome of a migration, whatever metadata the classic members have embedded.
func FuzzUpgrade(f *testing.F) {
	f.Add(subscription, assignment("", 0, 1))
	f.Add(subscription, assignment("x", 1, 1, -1, 7))
	f.Fuzz(func(t *testing.T, metadata, assigned []byte) {
		s := quietWorld(t, testTopics{"a": 2})
		s.classicGroup("consumer", classicgroup.Protocol{Name: "range", Metadata: metadata}, assigned)
		s.beat(joining("m", "a"))
		require.Equal(t, dump(s.m), dump(s.reload(s.log)))
	})
}

func TestClassicMemberMustJoinAgain(t *testing.T) {
	s := quietWorld(t, testTopics{"a": 2})
	s.classicGroup("consumer", classicgroup.Protocol{Name: "range", Metadata: subscription}, assignment("", 0, 1))
	r := s.beat(joining("m", "a"))
	require.Empty(t, r.Assignment)
	d, _ := s.m.DescribeConsumer("g")
	require.Equal(t, []bool{true, false}, []bool{d.Members[0].Classic, d.Members[1].Classic})
	for range 2 {
		require.Equal(t, kerr.RebalanceInProgress, s.m.Heartbeat(s.now, "g", "c", "", 1))
		s.step(500)
	}
	require.Len(t, s.beat(going("m", r.Epoch)).Assignment, 2, "heartbeats do not extend the rebalance timeout")
	require.Equal(t, []kerr.Code{kerr.UnknownMemberID, kerr.None}, s.m.Leave(s.now, "g", []classicgroup.Leaver{{MemberID: "c"}, {MemberID: "m"}}))
	require.Equal(t, "Empty", s.m.List()[0].State)
}

func TestTagsOfMembers(t *testing.T) {
	for want, p := range map[string]profile{
		"01000c" + "01000003e8" + "02" + "0272020700" + "00": {sessionTimeout: 1000, protocols: []classicgroup.Protocol{{Name: "r", Metadata: []byte{7}}}},
		"02000100" + "904e04000003e8":                        {sessionTimeout: 1000},
	} {
		r, got := newReader(p.appendTags(nil)), profile{}
		require.Equal(t, want, hex.EncodeToString(r.Rest()))
		r.tags(got.loadTag)
		require.Equal(t, p, got)
	}
}

// A member that has not chosen the protocol waits for others as a classic one does, and tools that know only classic
// groups see it.
func TestClassicRange(t *testing.T) {
	s := quietWorld(t, testTopics{"a": 2})
	s.m.cfg.classic.InitialRebalanceDelay = 3000
	hb := joining("m", "a")
	hb.Assignor = new(wire.ClassicRange)
	r := s.beat(hb)
	s.step(2999)
	require.Empty(t, append(r.Assignment, s.beat(going("m", r.Epoch)).Assignment...))
	s.step(1)
	require.Len(t, s.beat(going("m", r.Epoch)).Assignment, 2)
	seen := s.m.DescribeAsClassic("g")
	require.Equal(t, "Stable range", fmt.Sprint(seen.State, " ", seen.Protocol))
	given, _ := decodeAssignment(s.topics, &classicgroup.HandedMember{MemberSnapshot: seen.Members[0]})
	require.Len(t, given, 2)
	s.beat(going("m", LeaveEpoch))
	require.Equal(t, classicgroup.Empty, s.reload(s.log).DescribeAsClassic("g").State)
	s.beat(joining("other", "a"))
	require.Equal(t, classicgroup.Dead, s.m.DescribeAsClassic("g").State)
}

func TestTopicsThatGrowTogetherAreNoticed(t *testing.T) {
	seen := map[int64]bool{}
	for n := range 100 {
		g := newGroup(&testConfig, "g", testTopics{"a": n / 10, "b": n % 10}, 0)
		g.countSubscription(&profile{topics: []string{"a", "b"}}, 1)
		seen[g.hashTopics()] = true
	}
	require.Len(t, seen, 100)
}

func TestTornTargetIsComputedAgain(t *testing.T) {
	s := quietWorld(t, testTopics{"a": 2})
	r := s.beat(joining("m", "a"))
	s.topics = testTopics{"a": 3}
	s.m.SetTopics(new(s.topics))
	s.step(1000)
	s.log = slices.DeleteFunc(s.log, func(r fsm.Record) bool { return int16(r.Key[1]) == keyTarget })
	s.load()
	require.Len(t, s.beat(going("m", r.Epoch)).Assignment, 3)
}
