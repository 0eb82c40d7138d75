package consumergroup

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A reset sets the offsets of a group that has members, of either protocol. It removes them all, so that any Kafka
// client drops its positions, joins again, and fetches the offsets. A removed member goes on until its next heartbeat,
// and its late writes could overwrite the new owner's replay. So the group is closed for its longest session timeout.
//
//  1. Reset closes the group to commits and newcomers, and writes the offsets in one write with a closure record.
//  2. When that write is replicated, the members are removed. If it fails, the group just opens again.
//  3. When the pause is over and the removal is replicated, a tombstone deletes the record, and the group opens.
//
// A coordinator that loads a closure record begins at step 2. So the members cannot return with an older record of the
// group, and the pause depends on no clock but that coordinator's own.

// keyClosure is the type of a closure record, far above Kafka's own. The key has the group's name. The value has a
// version as an int16, and the pause in milliseconds as an int32.
const (
	keyClosure        int16 = 10_000
	closureValueBytes       = 2 + 4
)

// closure is the state of a group that a reset has closed.
type closure struct {
	millis  int64 // the length of the pause
	opensAt int64 // 0: the pause begins at the next tick
	stored  bool  // the log has the record
	writes  int   // of the record and its tombstone, in flight
}

// Reset commits offsets in place of a group's members. The reply is a kerr.Code. After None, the group admits no member
// for the returned number of milliseconds.
func (g *Groups) Reset(now int64, token fsm.Token, c classicgroup.Commit) (pause int64) {
	g.now = max(g.now, now)
	pause = g.longestSession(c.Group)
	cl := g.closures[c.Group]
	if len(c.Offsets) == 0 {
		g.Commit(now, token, c)
		return 0
	}
	if cl == nil && pause == 0 {
		g.RemoveMembers(c.Group) // a classic group without members may wait for a newcomer
		g.Commit(now, token, c)
		return 0
	}

	if cl == nil {
		cl = &closure{}
		g.closures[c.Group] = cl
	}
	pause = max(pause, cl.left(now), 1) // 0 would tell the caller that the group is open
	cl.writes++
	value := binary.BigEndian.AppendUint32(make([]byte, 2), uint32(pause))
	g.CommitWith(now, token, c, fsm.Record{Key: closureKey(c.Group), Value: value}, func(code kerr.Code) {
		cl.writes--
		if code == kerr.None {
			cl.millis = pause
			g.beginPause(c.Group, cl)
		}
		g.openIfCleared(c.Group, cl)
	})
	return pause
}

// left returns how many milliseconds of the pause are left.
func (cl *closure) left(now int64) int64 {
	if cl.opensAt == 0 {
		return cl.millis
	}
	return max(cl.opensAt-now, 0)
}

// longestSession returns the longest session timeout among a group's members in milliseconds, or 0 if it has none.
func (g *Groups) longestSession(name string) (longest int64) {
	for _, m := range g.Handover(name).Members {
		longest = max(longest, m.SessionTimeout, 1)
	}
	if e := g.consumer(name); e != nil {
		for _, m := range e.sortedMembers {
			longest = max(longest, e.sessionTimeout(m), 1)
		}
	}
	return longest
}

// beginPause removes the members of a group whose closure record is in the log.
func (g *Groups) beginPause(name string, cl *closure) {
	cl.stored = true
	cl.opensAt = 0 // g.now may be old, since Written brings no time
	g.RemoveMembers(name)
	if e := g.consumerAt(g.now, name); e != nil && len(e.sortedMembers) > 0 {
		e.remove(slices.Clone(e.sortedMembers)...)
		clear(e.pendingIDs)
		e.bumpEpoch()
		g.save(e)
	}
}

// openIfCleared opens a group whose closure record is neither in the log nor on its way there.
func (g *Groups) openIfCleared(name string, cl *closure) {
	if !cl.stored && cl.writes == 0 {
		delete(g.closures, name)
	}
}

// tickClosures starts the pauses' timers, and deletes the records of those that are over.
func (g *Groups) tickClosures() {
	if len(g.closures) == 0 {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(g.closures)) {
		cl := g.closures[name]
		if cl.writes > 0 {
			continue
		}
		if cl.opensAt == 0 {
			cl.opensAt = g.now + cl.millis
		}
		e := g.consumer(name)
		if g.now < cl.opensAt || (e != nil && !e.saved()) {
			continue
		}

		// A classic group does not repeat a write that has failed, so its record without members goes along.
		cl.writes++
		g.WriteWithGroup(name, fsm.Record{Key: closureKey(name)}, func(code kerr.Code) {
			cl.writes--
			if code == kerr.None {
				cl.stored = false
			} else {
				cl.opensAt = g.now + retryPause
			}
			g.openIfCleared(name, cl)
		})
	}
}

// Commit extends the classic method to closed groups.
func (g *Groups) Commit(now int64, token fsm.Token, c classicgroup.Commit) {
	if code := g.checkOpenToCommits(c.Group); code != kerr.None {
		g.reply(token, code)
		return
	}
	g.Groups.Commit(now, token, c)
}

// CommitTxn extends the classic method to closed groups.
func (g *Groups) CommitTxn(now int64, token fsm.Token, producer int64, producerEpoch int16, guard uint64, c classicgroup.Commit) {
	if code := g.checkOpenToCommits(c.Group); code != kerr.None {
		g.reply(token, code)
		return
	}
	g.Groups.CommitTxn(now, token, producer, producerEpoch, guard, c)
}

// checkOpenToCommits refuses every commit of a closed group, since one that names no member may be a former member's.
func (g *Groups) checkOpenToCommits(name string) kerr.Code {
	switch cl := g.closures[name]; {
	case cl == nil:
		return kerr.None
	case cl.stored:
		return kerr.UnknownMemberID
	}
	return kerr.CoordinatorLoadInProgress // the reset may still fail
}

func closureKey(group string) []byte {
	return appendKeyText(binary.BigEndian.AppendUint16(nil, uint16(keyClosure)), group)
}

func isClosureKey(key []byte) bool {
	return len(key) >= 2 && int16(binary.BigEndian.Uint16(key)) == keyClosure
}

// loadClosure loads a record for which isClosureKey holds. A nil value is a tombstone.
func (g *Groups) loadClosure(key, value []byte) error {
	const nameAt = 2 + 2
	if len(key) < nameAt || int(binary.BigEndian.Uint16(key[2:])) != len(key)-nameAt {
		return fmt.Errorf("group: the key of a closure record, of %d bytes, has no name", len(key))
	}
	name := string(key[nameAt:])
	if value == nil {
		delete(g.closures, name)
		return nil
	}
	if len(value) < closureValueBytes {
		return fmt.Errorf("group: the closure record of group %.100q has %d bytes, want %d", name, len(value), closureValueBytes)
	}
	g.closures[name] = &closure{millis: max(int64(int32(binary.BigEndian.Uint32(value[2:]))), 0)}
	return nil
}
