package consumergroup

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

var groupConfig = classicgroup.Config{}

// ask sends a request, and returns its reply once all is written.
func ask[R any](s *world, request func(token fsm.Token)) (reply R) {
	s.token++
	answered := false
	s.replies[s.token] = func(v any) { reply, answered = v.(R), true }
	request(s.token)
	s.act()
	for len(s.queue) > 0 {
		s.write(1)
	}
	require.True(s.t, answered)
	return reply
}

func (s *world) beat(hb Heartbeat) HeartbeatReply {
	return ask[HeartbeatReply](s, func(token fsm.Token) {
		hb.Token = token
		s.m.ConsumerHeartbeat(s.now, "g", hb)
	})
}

func joining(id string, topics ...string) Heartbeat {
	return Heartbeat{MemberID: id, RebalanceTimeout: 1000, Topics: topics, Owned: []Partition{}}
}

func going(id string, epoch int32, owned ...Partition) Heartbeat {
	return Heartbeat{MemberID: id, Epoch: epoch, RebalanceTimeout: -1, Owned: owned}
}

func quietWorld(t *testing.T, topics testTopics) *world {
	return newWorld(t, rand.New(rand.NewPCG(1, 1)), topics)
}

func TestPartitionMovesOnceRevoked(t *testing.T) {
	s := quietWorld(t, testTopics{"a": 2})
	a0, a1 := Partition{topicID("a"), 0}, Partition{topicID("a"), 1}
	r := s.beat(joining("m1", "a"))
	require.Equal(t, HeartbeatReply{MemberID: "m1", Epoch: 1, Interval: 1000, SessionTimeout: 45_000, Assignment: []Partition{a0, a1}}, r)
	s.now += 10
	r = s.beat(joining("m2", "a"))
	require.Equal(t, HeartbeatReply{MemberID: "m2", Epoch: 2, Interval: 100, SessionTimeout: 45_000, Assignment: []Partition{}}, r, "the partition is not free, and the member waits for it")
	r = s.beat(going("m1", 1))
	require.Equal(t, HeartbeatReply{MemberID: "m1", Epoch: 1, Interval: 1000, SessionTimeout: 45_000, Assignment: []Partition{a0}}, r, "to give one back, in its epoch")
	require.Nil(t, s.beat(going("m2", 2)).Assignment)
	require.Equal(t, int32(1), s.beat(going("m1", 1)).Epoch, "it has not said that it has")
	require.Equal(t, int32(2), s.beat(going("m1", 1, a0)).Epoch)
	require.Equal(t, []Partition{a1}, s.beat(going("m2", 2)).Assignment)

	require.Equal(t, kerr.FencedMemberEpoch, s.beat(going("m1", 3)).Code)
	require.Equal(t, kerr.None, s.beat(going("m1", 1, a0)).Code, "the answer with epoch 2 may have been lost")
	require.Equal(t, kerr.FencedMemberEpoch, s.beat(going("m1", 1, a0, a1)).Code, "with what is another's by now")
	require.Equal(t, kerr.UnknownMemberID, s.beat(going("m3", 1)).Code)
}

func TestSlowMemberLosesItsPlace(t *testing.T) {
	s := quietWorld(t, testTopics{"a": 2})
	s.beat(joining("m1", "a"))
	s.now += 10
	s.beat(joining("m2", "a"))
	s.beat(going("m1", 1))
	s.now += 999
	require.Equal(t, kerr.None, s.beat(going("m1", 1)).Code)
	s.step(1)
	require.Equal(t, kerr.UnknownMemberID, s.beat(going("m1", 1)).Code, "it had a second to give a partition back")
	require.Len(t, s.beat(going("m2", 2)).Assignment, 2)
	s.step(testConfig.SessionTimeout)
	require.Equal(t, kerr.UnknownMemberID, s.beat(going("m2", 3)).Code, "it has said nothing for a session")
}

func TestStaticMembers(t *testing.T) {
	s := quietWorld(t, testTopics{"a": 2})
	static := func(hb Heartbeat) Heartbeat {
		hb.InstanceID = "i"
		return hb
	}
	require.Len(t, s.beat(static(joining("m1", "a"))).Assignment, 2)
	require.Equal(t, kerr.UnreleasedInstanceID, s.beat(static(joining("m2", "a"))).Code)
	require.Equal(t, PauseEpoch, s.beat(static(going("m1", PauseEpoch))).Epoch)
	s.now += 10
	require.Empty(t, s.beat(joining("other", "a")).Assignment, "the member that is away keeps its partitions")
	s.now += 10
	r := s.beat(static(joining("m2", "a")))
	require.Len(t, r.Assignment, 1, "back under another id, it learns that one is to move")
	require.Equal(t, kerr.FencedInstanceID, s.beat(static(going("m1", 1))).Code)
	require.Equal(t, kerr.FencedInstanceID, s.beat(static(going("m1", LeaveEpoch))).Code)
	require.Equal(t, kerr.None, s.beat(static(going("m2", LeaveEpoch))).Code)
	require.Equal(t, kerr.UnknownMemberID, s.beat(static(going("m2", 2))).Code)
}

func TestRefusedHeartbeats(t *testing.T) {
	s := quietWorld(t, testTopics{"a": 2})
	bad, worse, assignor := "a(", "", "sticky"
	for _, c := range []struct {
		code kerr.Code
		text string
		hb   Heartbeat
	}{
		{kerr.GroupIDNotFound, "Group g is not a consumer group.", going("m", 1)},
		{kerr.InvalidRequest, "MemberEpoch is invalid.", going("m", -3)},
		{kerr.InvalidRequest, "InstanceId can't be null.", going("m", PauseEpoch)},
		{kerr.InvalidRequest, "MemberId can't be empty.", joining("", "a")},
		{kerr.InvalidRequest, "RebalanceTimeoutMs must be provided in first request.", Heartbeat{MemberID: "m", RebalanceTimeout: -1}},
		{kerr.InvalidRequest, "TopicPartitions must be empty when (re-)joining.", Heartbeat{MemberID: "m", Topics: []string{"a"}}},
		{kerr.InvalidRequest, "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.", Heartbeat{MemberID: "m", Owned: []Partition{}}},
		{kerr.InvalidRegularExpression, "missing closing )", Heartbeat{MemberID: "m", Owned: []Partition{}, Regex: &bad}},
		{kerr.InvalidRegularExpression, "want 50000 at most", Heartbeat{MemberID: "m", Owned: []Partition{}, Regex: new(strings.Repeat(".{1000}", 100))}},
		{kerr.UnsupportedAssignor, `"sticky" is not supported`, Heartbeat{MemberID: "m", Owned: []Partition{}, Regex: &worse, Assignor: &assignor}},
	} {
		r := s.beat(c.hb)
		require.Equal(t, c.code, r.Code, c.text)
		require.Contains(t, r.Message, c.text)
	}
	require.Empty(t, s.log)
}

func TestOneNameIsOneGroup(t *testing.T) {
	s := quietWorld(t, testTopics{"a": 2})
	classic := func() classicgroup.JoinReply {
		return ask[classicgroup.JoinReply](s, func(token fsm.Token) {
			s.m.Join(s.now, "g", classicgroup.Join{Token: token, NewMemberID: "c1", SessionTimeout: 10_000, RebalanceTimeout: 1000, ProtocolType: "consumer", Protocols: []classicgroup.Protocol{{Name: "range"}}})
		})
	}
	types := func(m *Groups) (out []Listed) { return m.List() }
	require.Equal(t, kerr.None, classic().Code)
	require.Equal(t, kerr.GroupIDNotFound, s.beat(joining("m1", "a")).Code)
	require.Equal(t, []kerr.Code{kerr.None}, s.m.Leave(s.now, "g", []classicgroup.Leaver{{MemberID: "c1"}}))
	s.act()
	require.Equal(t, kerr.None, s.beat(joining("m1", "a")).Code)
	require.Equal(t, kerr.InconsistentGroupProtocol, classic().Code)
	require.Equal(t, []Listed{{"g", "consumer", "consumer", "Stable"}}, types(s.m))
	require.Equal(t, types(s.m), types(s.reload(s.log)))
	require.Equal(t, classicgroup.Dead, s.m.Describe("g").State)

	s.beat(going("m1", LeaveEpoch))
	require.Equal(t, kerr.None, classic().Code)
	s.m.Sync(s.now, "g", classicgroup.Sync{Token: 1 << 40, MemberID: "c1", Generation: 1})
	s.replies[1<<40] = func(any) {}
	s.act()
	for len(s.queue) > 0 {
		s.write(1)
	}
	require.Equal(t, []Listed{{"g", "classic", "consumer", "Stable"}}, types(s.m))
	require.Equal(t, types(s.m), types(s.reload(s.log)))
}

func TestCommits(t *testing.T) {
	s := quietWorld(t, testTopics{"a": 2})
	commit := func(member string, epoch int32, partition int32) kerr.Code {
		return ask[kerr.Code](s, func(token fsm.Token) {
			s.m.Commit(s.now, token, classicgroup.Commit{Group: "g", Member: member, Generation: epoch, KnowsMemberEpochs: true, Offsets: []classicgroup.OffsetCommit{
				{Topic: "a", Partition: partition, Offset: classicgroup.Offset{Offset: 5}},
			}})
		})
	}
	require.Equal(t, kerr.GroupIDNotFound, commit("m1", 1, 0))
	s.beat(joining("m1", "a"))
	require.Equal(t, kerr.None, commit("m1", 1, 1))
	require.Equal(t, kerr.UnknownMemberID, commit("m2", 1, 1))
	require.Equal(t, kerr.UnknownMemberID, commit("", -1, 1))
	require.Equal(t, kerr.StaleMemberEpoch, commit("m1", 2, 1))
	s.now += 10
	s.beat(joining("m2", "a"))
	s.beat(going("m1", 1))
	require.Equal(t, kerr.None, commit("m1", 1, 1), "it is about to give this back")
	s.beat(going("m1", 1, Partition{topicID("a"), 0}))
	s.beat(going("m2", 2))
	require.Equal(t, kerr.None, commit("m1", 1, 0), "it does not know that it is in epoch 2, but this is its own")
	require.Equal(t, kerr.StaleMemberEpoch, commit("m1", 1, 1))
	require.Equal(t, kerr.None, commit("m2", 2, 1))

	require.Equal(t, kerr.StaleMemberEpoch, s.m.ValidateFetch("g", "m1", 1))
	require.Equal(t, kerr.UnknownMemberID, s.m.ValidateFetch("g", "m3", 1))
	require.Equal(t, kerr.None, s.m.ValidateFetch("g", "m1", 2))
	require.Equal(t, kerr.None, s.m.ValidateFetch("g", "", -1))

	remove := func() kerr.Code {
		return ask[kerr.Code](s, func(token fsm.Token) { s.m.Delete(s.now, token, "g") })
	}
	require.Equal(t, kerr.NonEmptyGroup, remove())
	s.beat(going("m1", LeaveEpoch))
	s.beat(going("m2", LeaveEpoch))
	require.Equal(t, kerr.None, remove())
	require.Empty(t, s.m.List())
	require.Empty(t, s.reload(s.log).List())
	require.Equal(t, kerr.GroupIDNotFound, remove())
}

func TestSessionTimeoutsAreBounded(t *testing.T) {
	cfg := testConfig
	cfg.SessionTimeoutMin, cfg.SessionTimeoutMax = 500, 60_000
	for asked, want := range map[int64]int64{0: 45_000, 499: 0, 500: 500, 60_001: 60_000, 100_001: 0} {
		s := quietWorld(t, testTopics{"a": 1})
		s.m = NewGroups(cfg, classicgroup.Config{SessionTimeoutMin: 1000, SessionTimeoutMax: 100_000})
		s.m.SetTopics(new(s.topics))
		hb := joining("m", "a")
		hb.SessionTimeout = asked
		r := s.beat(hb)
		require.Equal(t, want, r.SessionTimeout, "asked for %d", asked)
		require.Equal(t, want == 0, r.Code == kerr.InvalidSessionTimeout, "asked for %d", asked)
	}
}

// The time at which a group became empty is read from its record. The first coordinator to find none, in a record of an
// earlier release, stores its own.
func TestEmptySinceIsStored(t *testing.T) {
	s := quietWorld(t, testTopics{"a": 2})
	sinceAfterRestart := func() int64 {
		s.now += 1000
		s.load()
		s.act()
		s.write(len(s.queue))
		_, since := s.m.consumer("g").Subscribed()
		return since
	}
	s.beat(joining("m1", "a"))
	s.now += 500
	s.beat(going("m1", LeaveEpoch))
	left := s.now
	require.Equal(t, left, sinceAfterRestart())

	earlier := appendTag(append(appendInt32([]byte{0, 0}, 2), 1), hashTag, appendInt64(nil, 0))
	s.log = append(s.log, fsm.Record{Key: appendKey(nil, "g", recordKey{kind: keyGroup}), Value: earlier})
	upgraded := sinceAfterRestart()
	require.Equal(t, s.now, upgraded)
	require.Equal(t, upgraded, sinceAfterRestart())
}
