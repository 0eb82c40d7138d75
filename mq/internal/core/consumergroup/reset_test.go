package consumergroup

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// resetWorld is a world with the group "g", whose members are of one protocol.
type resetWorld struct {
	*world
	classic bool
}

const resetSession = 45_000 // of all members

var resetPartition = classicgroup.TopicPartition{Topic: "a"}

// ask makes a request, and returns where its reply will be.
func (s *world) ask(request func(fsm.Token)) *any {
	reply := new(any)
	s.token++
	s.replies[s.token] = func(v any) { *reply = v }
	request(s.token)
	s.act()
	return reply
}

// flush replicates all writes, and those that they cause.
func (s *world) flush() {
	for len(s.queue) > 0 {
		s.write(1)
	}
}

// join lets a newcomer join and, if it is a classic one, lead. It returns the member's generation.
func (s resetWorld) join(id string) (int32, kerr.Code) {
	if !s.classic {
		reply := s.ask(func(token fsm.Token) {
			s.m.ConsumerHeartbeat(s.now, "g", Heartbeat{Token: token, MemberID: id, RebalanceTimeout: 60_000, Topics: []string{"a"}, Owned: []Partition{}})
		})
		s.flush()
		return (*reply).(HeartbeatReply).Epoch, (*reply).(HeartbeatReply).Code
	}
	joined := (*s.ask(func(token fsm.Token) {
		s.m.Join(s.now, "g", classicgroup.Join{
			Token: token, NewMemberID: id, SessionTimeout: resetSession, ProtocolType: protocolType, Protocols: []classicgroup.Protocol{{Name: "range"}},
		})
	})).(classicgroup.JoinReply)
	if joined.Code == kerr.None {
		s.ask(func(token fsm.Token) {
			s.m.Sync(s.now, "g", classicgroup.Sync{Token: token, MemberID: id, Generation: joined.Generation})
		})
		s.flush()
	}
	return joined.Generation, joined.Code
}

func commitOf(member string, generation int32, offset int64) classicgroup.Commit {
	o := classicgroup.OffsetCommit{TopicPartition: resetPartition, Offset: classicgroup.Offset{Offset: offset}}
	return classicgroup.Commit{Group: "g", Member: member, Generation: generation, KnowsMemberEpochs: true, Offsets: []classicgroup.OffsetCommit{o}}
}

func (s resetWorld) commit(member string, generation int32, offset int64) any {
	reply := s.ask(func(token fsm.Token) { s.m.Commit(s.now, token, commitOf(member, generation, offset)) })
	s.flush()
	return *reply
}

func (s resetWorld) reset(offset int64) (pause int64, reply *any) {
	reply = s.ask(func(token fsm.Token) { pause = s.m.Reset(s.now, token, commitOf("", -1, offset)) })
	return pause, reply
}

func (s resetWorld) offset() int64 {
	return s.m.Committed("g", []classicgroup.TopicPartition{resetPartition}, false)[0].Offset.Offset
}

// eachProtocol runs a test on a group whose member "old" has committed the offset 100.
func eachProtocol(t *testing.T, seed uint64, test func(s resetWorld, generation int32)) {
	for _, classic := range []bool{true, false} {
		s := resetWorld{newWorld(t, rand.New(rand.NewPCG(seed, 0)), testTopics{"a": 1}), classic}
		generation, code := s.join("old")
		require.Equal(t, kerr.None, code)
		require.Equal(t, kerr.None, s.commit("old", generation, 100))
		test(s, generation)
	}
}

// Once a reset is acknowledged, writes fail and coordinators change. The former member never commits again, no newcomer
// is admitted within a session timeout, and the group opens for good in the end.
func TestResetHoldsThroughFaults(t *testing.T) {
	for _, seed := range sim.Seeds(t, "1-200", "1-200") {
		eachProtocol(t, seed, func(s resetWorld, generation int32) {
			pause, reply := s.reset(7)
			s.write(1) // the removal of the members is still to be written
			require.Equal(t, kerr.None, *reply)
			require.EqualValues(t, resetSession, pause)

			began := s.now
			for len(s.m.closures) > 0 {
				require.Less(t, s.now-began, int64(100*resetSession), "seed %d: the group stays closed", seed)
				s.faults = 50
				s.step(s.rng.Int64N(5000))
				if s.rng.IntN(20) == 0 {
					s.load()
					s.act()
				}
				if s.now < began+resetSession {
					_, code := s.join("new")
					require.Equal(t, kerr.CoordinatorLoadInProgress, code, "seed %d", seed)
					require.Equal(t, kerr.UnknownMemberID, s.commit("", -1, 102), "seed %d", seed)
				}
				require.Equal(t, kerr.UnknownMemberID, s.commit("old", generation, 101), "seed %d", seed)
			}
			require.GreaterOrEqual(t, s.now-began, int64(resetSession), "seed %d", seed)

			s.faults = 0
			s.log = compacted(s.log)
			s.load()
			require.Equal(t, kerr.UnknownMemberID, s.commit("old", generation, 101), "seed %d", seed)
			require.EqualValues(t, 7, s.offset(), "seed %d", seed)
			_, code := s.join("new")
			require.Equal(t, kerr.None, code, "seed %d", seed)
		})
	}
}

func TestResetWhoseWriteFailsChangesNothing(t *testing.T) {
	eachProtocol(t, 1, func(s resetWorld, generation int32) {
		_, reply := s.reset(7)
		write := s.queue[0]
		s.queue = nil
		require.Equal(t, kerr.CoordinatorLoadInProgress, s.commit("old", generation, 101), "it would follow the reset in the log")

		s.m.Written(write.ID, -1, kerr.CoordinatorNotAvailable)
		s.act()
		require.Equal(t, kerr.CoordinatorNotAvailable, *reply)
		require.EqualValues(t, 100, s.offset())
		require.Equal(t, kerr.None, s.commit("old", generation, 101))
	})
}

func TestSecondResetWaitsForTheRestOfThePause(t *testing.T) {
	eachProtocol(t, 1, func(s resetWorld, _ int32) {
		s.reset(7)
		s.flush()
		s.step(0)
		s.step(40_000)
		pause, reply := s.reset(8)
		s.flush()
		require.Equal(t, kerr.None, *reply)
		require.EqualValues(t, 5000, pause)
		require.EqualValues(t, 8, s.offset())

		s.step(0)
		s.step(pause)
		s.flush()
		pause, _ = s.reset(9)
		require.Zero(t, pause, "a group without members needs no pause")
	})
}

func TestDamagedClosureRecordsAreSkipped(t *testing.T) {
	m := NewGroups(testConfig, classicgroup.Config{})
	key := closureKey("group")
	for n := range len(key) {
		require.Error(t, m.Load(0, key[:n], make([]byte, closureValueBytes)))
	}
	for n := range closureValueBytes {
		require.Error(t, m.Load(0, key, make([]byte, n)))
	}
	require.Empty(t, m.closures)
	require.Equal(t, []byte("\x27\x10\x00\x05group"), key)
	require.NoError(t, m.Load(0, key, []byte{0, 0, 0, 0, 1, 0}))
	require.EqualValues(t, 256, m.closures["group"].millis)
}
