package classicgroup_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

var _ fsm.Transactional = (*classicgroup.Groups)(nil)

// carrier is a minimal coordinator. On demand it appends the groups' writes to a log in memory.
type carrier struct {
	groups  *classicgroup.Groups
	log     []fsm.Record
	queue   []fsm.Write
	replies map[fsm.Token]any
}

func carry(log []fsm.Record, now int64) *carrier {
	c := &carrier{groups: classicgroup.NewGroups(classicgroup.Config{OffsetsRetention: 1000}), log: log, replies: map[fsm.Token]any{}}
	for i, r := range log {
		if err := c.groups.Load(int64(i), r.Key, r.Value); err != nil {
			panic(err)
		}
	}
	c.groups.Tick(now)
	return c
}

func (c *carrier) take() {
	for rd, ok := c.groups.Ready(); ok; rd, ok = c.groups.Ready() {
		c.queue = append(c.queue, rd.Writes...)
		for _, r := range rd.Replies {
			c.replies[r.Token] = r.Value
		}
	}
}

// write has the oldest writes succeed, or fail.
func (c *carrier) write(n int, code kerr.Code) {
	for ; n > 0 && len(c.queue) > 0; n-- {
		w := c.queue[0]
		c.queue = c.queue[1:]
		at := int64(len(c.log))
		if code == kerr.None {
			c.log = append(c.log, w.Records...)
		}
		c.groups.Written(w.ID, at, code)
		c.take()
	}
}

// Whatever clients request and whichever writes fail, the next coordinator loads the offsets that this one reported.
func TestTheLogHoldsWhatIsAnswered(t *testing.T) {
	names, topics := []string{"a", "b", "c"}, []string{"t", "u"}
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 0))
		now := int64(1)
		c := carry(nil, now)
		for token := fsm.Token(1); token < 200; token++ {
			name, tp := names[rng.IntN(len(names))], classicgroup.TopicPartition{Topic: topics[rng.IntN(len(topics))], Partition: rng.Int32N(2)}
			now += rng.Int64N(50)
			switch rng.IntN(12) {
			case 0:
				c.groups.Delete(now, token, name)
			case 1:
				c.groups.DeleteOffsets(now, token, name, []classicgroup.TopicPartition{tp})
			case 2:
				c.groups.ForgetTopic(now, tp.Topic, now-rng.Int64N(500))
			case 3:
				c.groups.Expire(now)
			case 4, 5, 6, 7:
				offset := classicgroup.Offset{Offset: rng.Int64N(1000)}
				c.groups.Commit(now, token, classicgroup.Commit{Group: name, Generation: -1, Offsets: []classicgroup.OffsetCommit{{TopicPartition: tp, Offset: offset}}})
			case 8:
				c.write(1, kerr.CoordinatorNotAvailable)
			default:
				c.write(rng.IntN(4), kerr.None)
			}
			c.take()
		}
		c.write(len(c.queue), kerr.None)
		next := carry(c.log, now)
		for _, name := range names {
			require.Equal(t, c.groups.Committed(name, nil, true), next.groups.Committed(name, nil, true), "seed %d, group %s", seed, name)
		}
	}
}

// A client that waits for a commit gets exactly one reply, in time.
func TestCommitThatIsNotReplicated(t *testing.T) {
	c := carry(nil, 1)
	for i := range 3 {
		o := classicgroup.OffsetCommit{Topic: "t", Offset: classicgroup.Offset{Offset: int64(i)}}
		c.groups.Commit(1, fsm.Token(i+1), classicgroup.Commit{Group: fmt.Sprint("g", i), Generation: -1, Offsets: []classicgroup.OffsetCommit{o}})
	}
	c.take()
	c.write(1, kerr.None)
	require.Equal(t, map[fsm.Token]any{1: kerr.None}, c.replies)
	c.groups.Tick(5002)
	c.take()
	require.Equal(t, map[fsm.Token]any{1: kerr.None, 2: kerr.CoordinatorNotAvailable, 3: kerr.CoordinatorNotAvailable}, c.replies)
	clear(c.replies)
	c.write(1, kerr.None)
	require.Empty(t, c.replies)
	require.True(t, c.groups.Committed("g1", []classicgroup.TopicPartition{{Topic: "t"}}, false)[0].Known, "it has been written all the same")
	c.groups.Fail(kerr.NotCoordinator)
	c.take()
	require.Empty(t, c.replies)
}

// A fetch of stable offsets learns which are about to be replaced, even if the group has none yet.
func TestCommitUnderWay(t *testing.T) {
	c := carry(nil, 1)
	commit := func(partition int32, offset int64) {
		o := classicgroup.OffsetCommit{Topic: "t", Partition: partition, Offset: classicgroup.Offset{Offset: offset}}
		c.groups.Commit(1, 1, classicgroup.Commit{Group: "g", Generation: -1, Offsets: []classicgroup.OffsetCommit{o}})
		c.take()
	}
	fetch := func(name string, stable bool) (out string) {
		for _, o := range c.groups.Committed(name, nil, stable) {
			out += fmt.Sprintf("%d: %d %t; ", o.Partition, o.Offset.Offset, o.Unstable)
		}
		return out
	}
	commit(0, 5)
	commit(1, 6)
	c.write(2, kerr.None)
	commit(1, 7)
	commit(2, 8)
	require.Equal(t, "0: 5 false; 1: 6 true; 2: 0 true; ", fetch("g", true))
	require.Equal(t, "0: 5 false; 1: 6 false; ", fetch("g", false))
	require.Empty(t, fetch("another", true))
	c.write(1, kerr.None)
	c.write(1, kerr.CoordinatorNotAvailable)
	require.Equal(t, "0: 5 false; 1: 7 false; ", fetch("g", true))
}

// The check that follows an election only catches up: a group that was in use a moment ago can still be listed and
// deleted, as on Apache Kafka.
func TestFirstCheckKeepsAGroupThatJustBecameEmpty(t *testing.T) {
	period := new(classicgroup.Config).ExpiryPeriod()
	stateAt := func(c *carrier, now int64) classicgroup.State {
		c.groups.Tick(now)
		c.take()
		c.write(len(c.queue), kerr.None)
		return c.groups.Describe("g").State
	}
	emptied := classicgroup.Snapshot{ProtocolType: "consumer", Generation: 2, StateTimestamp: 1}
	log := []fsm.Record{{Key: classicgroup.AppendGroupKey(nil, "g"), Value: classicgroup.AppendGroupValue(nil, emptied)}}

	c := carry(log, 1)
	require.Equal(t, classicgroup.Empty, stateAt(c, 1+classicgroup.ExpiryGrace))
	require.Equal(t, classicgroup.Dead, stateAt(c, 1+classicgroup.ExpiryGrace+period), "the first regular check")
	require.Equal(t, classicgroup.Dead, stateAt(carry(log, period), period+classicgroup.ExpiryGrace), "a short-lived coordinator")
}
