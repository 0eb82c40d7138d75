package queuesim

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

// These two keys have the same share.KeyHash.
const twinKey, otherTwinKey = "8yn0iYCKYHlIj4-BwPqk", "GReLUrM4wMqfg9yzV3KQ"

func (s *succession) readToEnd() {
	end := int64(len(s.log))
	for from, behind := s.leader.ReadAheadOffset(end); behind; from, behind = s.leader.ReadAheadOffset(end) {
		s.leader.ReadAhead(s.now, s.log.page(s.rng, from), end)
	}
}

// cancelKey cancels a key's records as a leader does. The leader may be replaced before it has saved that.
func (s *succession) cancelKey(key string) {
	found := sharepartition.NewKeyRecords([]byte(key))
	found.ReadTo = int64(len(s.log))
	for i := range s.log {
		r := &s.log[i]
		if string(r.Key) != key {
			found.NoteOther(r)
		} else if status, _ := s.leader.StatusOf(s.now, sharepartition.TargetOf(&s.settings, group, "", r)); status != share.StatusFinished {
			found.Own = found.Own.Append(r.Offset, r.Offset+1)
		}
	}
	s.readToEnd()

	c := s.leader.CancelKey(s.now, &found, nil)
	confirmed := sim.Chance(s.rng, 0.7)
	if confirmed {
		s.saveAll()
	}
	for _, r := range s.log {
		if string(r.Key) == key {
			s.cancelled[r.Offset] = s.cancelled[r.Offset] || (confirmed && c.Refusal == nil)
		}
	}
}

// The partition is small, so that its keys have backlogs. Two of the keys have the same hash.
func TestRuleCancelledKeysStayCancelled(t *testing.T) {
	keys := []string{"a", "a", "a", "b", "b", "c", twinKey, otherTwinKey}
	for seed := range uint64(80) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := &succession{T: t, rng: rand.New(rand.NewPCG(seed, 3)), store: sharepartition.NewStore(), now: 1e9, finished: map[int64]bool{}}
			s.settings = share.Settings{
				DeliveriesMax: 100, LockDuration: 30_000, LocksMax: 100, Renew: true,
				DurableLocks: seed%3 == 0, Ordered: seed%4 != 0, Turns: seed%2 == 0, EntriesMax: 16 + s.rng.IntN(40),
			}
			s.cancelled = map[int64]bool{}
			s.startLeader()
			for range 150 {
				for range s.rng.IntN(5) {
					s.log.add(s.now, []byte(keys[s.rng.IntN(len(keys))]), nil)
				}
				s.step()
				if sim.Chance(s.rng, 0.08) {
					s.cancelKey(keys[s.rng.IntN(len(keys)-1)]) // never the last key
				}
				if sim.Chance(s.rng, 0.08) {
					s.replaceLeader()
				}
			}

			for range 5000 { // outlasts a durable lock
				s.step()
			}
			for _, r := range s.log {
				_, cancelled := s.cancelled[r.Offset]
				require.True(t, s.finished[r.Offset] || cancelled, "%d is lost", r.Offset)
			}
			tally := s.leader.Tally(s.now, 0)
			require.Zero(t, tally.Ready+tally.Locked+tally.Blocked+tally.Retrying)
		})
	}
}

// The chain keeps a blocked entry before the cancelled record. From four entries on, a busy key gets a backlog.
func TestRuleNewBacklogRevivesNoCancelledRecord(t *testing.T) {
	for name, keys := range map[string][]string{
		"in a backlog": {"a", "b", otherTwinKey, otherTwinKey, twinKey},
		"in the chain": {"a", otherTwinKey, otherTwinKey, twinKey},
	} {
		t.Run(name, func(t *testing.T) {
			s := &succession{T: t, rng: rand.New(rand.NewPCG(1, 3)), store: sharepartition.NewStore(), now: 1e9, cancelled: map[int64]bool{}}
			s.settings = share.Settings{DeliveriesMax: 100, LockDuration: 30_000, LocksMax: 100, Ordered: true, EntriesMax: 8}
			s.startLeader()
			for _, key := range keys {
				s.log.add(s.now, []byte(key), nil)
			}
			s.cancelKey(twinKey)
			s.saveAll()

			for _, key := range []string{"c", otherTwinKey, otherTwinKey} {
				s.log.add(s.now, []byte(key), nil)
			}
			s.readToEnd()
			s.saveAll()
			s.startLeader()
			status, _ := s.leader.StatusOf(s.now, sharepartition.TargetOf(&s.settings, group, "", &s.log[len(keys)-1]))
			require.Equal(t, share.StatusFinished, status)
		})
	}
}
