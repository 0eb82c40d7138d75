package queuesim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// succession is a partition whose leaders stop or are killed, at any point of a save, while its members' jobs run. The
// members reach each new leader in time, unless they have died too.
type succession struct {
	*testing.T
	rng      *rand.Rand
	settings share.Settings
	log      topic
	store    *sharepartition.Store
	now      int64
	epoch    int32
	leader   *sharepartition.Partition
	saving   bool // the store has a change, and the leader does not know that yet
	jobs     []*runningJob
	finished map[int64]bool
	// cancelled has the records that were asked to be cancelled. A value is true once that was confirmed.
	cancelled map[int64]bool
}

// runningJob is a delivery. Its member has it from the time that change is saved.
type runningJob struct {
	share.Reclaim
	member  sharepartition.Holder
	change  int64
	begun   bool
	expires int64
}

func claimantOf(member sharepartition.Holder) share.Claimant {
	return share.ClaimantOf(fmt.Sprint(member))
}

func (s *succession) call(c share.Call) share.State {
	c.LeaderEpoch = s.epoch
	c.Owner = uint64(s.epoch)
	c, err := share.ParseCall(c.Encode())
	require.NoError(s, err)
	s.store.Serve(s.now, 1, &c)
	ready, _ := s.store.Ready()
	s.store.Written(ready.Writes[0].ID, 0, kerr.None)
	ready, _ = s.store.Ready()
	return ready.Replies[0].Value.(share.Response).State
}

// save takes one half of a save, and reports whether there was any to take.
func (s *succession) save() bool {
	if s.saving {
		s.leader.Saved(s.now)
	} else if s.leader.Unsaved() {
		change, number := s.leader.Change()
		s.call(share.Call{Op: share.Save, Number: number, State: change})
	} else {
		return false
	}
	s.saving = !s.saving
	return true
}

func (s *succession) saveAll() {
	for s.save() {
	}
}

func (s *succession) startLeader() {
	s.epoch++
	s.saving = false
	state := s.call(share.Call{Op: share.Claim, End: int64(len(s.log))})
	s.leader = sharepartition.NewPartition(s.now, group, &s.settings, state)
	s.leader.Host = s
	s.leader.Recover(s.now, state, int64(len(s.log)))
}

func (s *succession) StableEnd() int64   { return int64(len(s.log)) }
func (s *succession) ReserveCover() bool { return true }

func (s *succession) replaceLeader() {
	if sim.Chance(s.rng, 0.5) {
		s.leader.Retire()
		s.leader.Leave(s.now, 1, false)
		s.saveAll()
	}
	s.jobs = slices.DeleteFunc(s.jobs, func(j *runningJob) bool { return !j.begun || sim.Chance(s.rng, 0.1) })
	s.startLeader()
	if sim.Chance(s.rng, 0.3) { // this leader is replaced before any member has reached it
		s.save()
		s.startLeader()
	}

	s.now += s.rng.Int64N(share.ReclaimWait)
	s.leader.Tick(s.now)
	for _, j := range s.jobs {
		if j.expires < s.now {
			s.leader.Expire(s.now, []int64{j.Offset})
		}
		if sim.Chance(s.rng, 0.3) {
			s.fetch()
		}
		s.reclaim(j)
	}
	s.saveAll()
}

// breakConnection ends a member's session with a leader that goes on. The member reclaims its jobs in time.
func (s *succession) breakConnection() {
	member := sharepartition.Holder(1 + s.rng.IntN(3))
	s.leader.Leave(s.now, member, false)
	s.now += s.rng.Int64N(share.ReclaimWait)
	s.leader.Tick(s.now)
	for _, j := range s.jobs {
		if j.member == member {
			s.save()
			s.fetch()
			s.reclaim(j)
		}
	}
	s.saveAll()
}

func (s *succession) reclaim(j *runningJob) {
	for from, needed := s.leader.ReclaimReadOffset(j.Offset); needed; from, needed = s.leader.ReclaimReadOffset(j.Offset) {
		s.leader.ReadForReclaim(s.now, j.Offset, s.log.page(s.rng, from))
	}
	_, granted := s.leader.Reclaim(s.now, j.member, claimantOf(j.member), j.Reclaim)
	require.True(s, granted, "%+v loses its lock", j)
	_, granted = s.leader.Reclaim(s.now, 9, claimantOf(9), j.Reclaim)
	require.False(s, granted, "%+v has two holders", j)
	require.EqualValues(s, j.Count, s.leader.Running(j.Offset, 1)[0].Deliveries)
}

func (s *succession) fetch() {
	member := sharepartition.Holder(1 + s.rng.IntN(3))
	f := sharepartition.Fetch{
		Holder: member, Claimant: claimantOf(member), Records: 1 + s.rng.IntN(3), Bytes: 1 << 20, Strict: true,
		Mode:    []share.Mode{share.SkipSuspects, share.SkipSuspects, share.Alone}[s.rng.IntN(3)],
		Now:     s.now,
		Uptime:  s.now,
		Prefers: share.Preference(s.rng.IntN(int(share.NewOnly))),
	}
	for from, ok := s.leader.NextReadOffset(&f); ok && from < int64(len(s.log)); from, ok = s.leader.NextReadOffset(&f) {
		s.leader.Acquire(s.now, &f, s.log.page(s.rng, from))
		for _, d := range f.Got {
			require.False(s, slices.ContainsFunc(s.jobs, func(j *runningJob) bool { return j.Offset == d.Offset }), "%d starts while it runs", d.Offset)
			require.False(s, s.cancelled[d.Offset], "%d starts after its cancellation", d.Offset)
			sameKey := func(j *runningJob) bool { return string(s.log[j.Offset].Key) == string(d.Key) }
			require.False(s, s.settings.Ordered && slices.ContainsFunc(s.jobs, sameKey), "%d starts while another of its key runs", d.Offset)
			lock := share.Lock{Count: d.Count, Crashes: d.Crashes}
			expires := s.settings.ExpiresAt(group, "", d.Record)
			s.jobs = append(s.jobs, &runningJob{Offset: d.Offset, Lock: lock, member: member, change: f.Change, expires: expires})
		}
	}
}

// work lets jobs begin, and ends some.
func (s *succession) work() {
	s.jobs = slices.DeleteFunc(s.jobs, func(j *runningJob) bool {
		j.begun = j.begun || s.leader.IsSaved(j.change)
		if !j.begun || sim.Chance(s.rng, 0.8) {
			return false
		}
		ack := share.Ack{First: j.Offset, Last: j.Offset, Verdicts: []int8{share.Release}, Wait: s.rng.Int64N(2) * 20}
		if sim.Chance(s.rng, 0.7) {
			ack.Verdicts[0] = share.Accept
			s.finished[j.Offset] = true
		}
		_, code, why := s.leader.Acknowledge(s.now, j.member, []share.Ack{ack})
		require.Zero(s, code, why)
		return true
	})
}

// cancel cancels a recent record. The leader may be replaced before it has saved that.
func (s *succession) cancel() {
	r := &s.log[max(len(s.log)-1-s.rng.IntN(30), 0)]
	for from, behind := s.leader.ReadAheadOffset(r.Offset + 1); behind; from, behind = s.leader.ReadAheadOffset(r.Offset + 1) {
		s.leader.ReadAhead(s.now, s.log.page(s.rng, from), r.Offset+1)
	}
	if _, _, refusal := s.leader.Cancel(s.now, []sharepartition.Target{sharepartition.TargetOf(&s.settings, group, "", r)}); refusal != nil {
		return
	}

	s.cancelled[r.Offset] = s.cancelled[r.Offset] || sim.Chance(s.rng, 0.5)
	if s.cancelled[r.Offset] {
		s.saveAll()
	}
}

func (s *succession) step() {
	for _, j := range s.jobs {
		if s.cancelled[j.Offset] {
			require.Contains(s, s.leader.CancelledLocks(j.member), j.Offset, "its member is not told")
		}
	}

	s.now += 10
	s.leader.Tick(s.now)
	s.fetch()
	if sim.Chance(s.rng, 0.6) {
		s.save()
	}
	s.work()
}

func TestRuleRunningJobsOutliveTheirLeaders(t *testing.T) {
	for seed := range uint64(120) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := &succession{T: t, rng: rand.New(rand.NewPCG(seed, 2)), store: sharepartition.NewStore(), now: 1e9, finished: map[int64]bool{}}
			s.settings = share.Settings{
				DeliveriesMax: 100, LockDuration: 30_000, LocksMax: 100, Renew: true,
				DurableLocks: seed%3 == 0, Ordered: seed%2 == 0, EntriesMax: 20 + s.rng.IntN(100),
			}
			s.cancelled = map[int64]bool{}
			s.startLeader()
			for range 300 {
				s.log.add(s.now, fmt.Append(nil, s.rng.IntN(8)), nil, share.HeaderTTL, fmt.Sprint(s.rng.IntN(5)/4*1000))
				s.step()
				if seed >= 60 && sim.Chance(s.rng, 0.2) {
					s.cancel()
				}
				if sim.Chance(s.rng, 0.04) {
					s.replaceLeader()
				}
				if sim.Chance(s.rng, 0.02) {
					s.breakConnection()
				}
			}

			for range 10_000 {
				s.step()
			}
			for _, r := range s.log {
				_, cancelled := s.cancelled[r.Offset]
				require.True(t, s.finished[r.Offset] || r.TTL() > 0 || cancelled, "%d is lost", r.Offset)
			}
		})
	}
}

func TestRuleAReclaimedRecordCountsNoCrash(t *testing.T) {
	b := newBench(share.Settings{Renew: true}, share.State{Next: 1, Recall: 1, Runs: []share.Run{{Count: 1, Crashes: 3, Claimant: 7}}})
	b.p.Reclaim(0, 1, 7, share.Reclaim{Count: 1, Crashes: 2})
	b.p.Retire()
	require.Equal(t, []share.Run{{Crashes: 2, Claimant: 7}}, b.accept().Runs)
}

// The last leader may have handed out both records without a save. A first successor dies before it has read them.
func TestRuleAnOrderedSuspectWaitsOutItsLockHoweverLateItIsRead(t *testing.T) {
	for _, ownNetwork := range []bool{false, true} {
		set := share.Settings{
			DeliveriesMax: 5, LocksMax: 10, LockDuration: 30_000, Overstay: 12_000, Renew: true, Ordered: true, OwnNetwork: ownNetwork,
		}
		b := &bench{r: rand.New(rand.NewPCG(1, 1)), now: 1e9}
		b.add(1, "ann")
		b.log.add(0, nil, nil)
		elect := func(s share.State) {
			b.p = sharepartition.NewPartition(b.now, group, &set, s)
			b.p.Recover(b.now, s, 2)
		}
		fetchAfter := func(millis int64) []int64 {
			b.now += millis
			b.p.Tick(b.now)
			got, _ := b.fetch(share.StopAtSuspect, 2)
			b.accept(got...)
			return got
		}

		elect(share.State{Window: 2, Reclaimable: true})
		b.now += 10_000
		b.p.Tick(b.now)
		elect(b.accept())
		if ownNetwork {
			require.Equal(t, []int64{0, 1}, fetchAfter(0))
			continue
		}
		require.Equal(t, []int64{1}, fetchAfter(0))
		require.Empty(t, fetchAfter(31_999))
		require.Equal(t, []int64{0}, fetchAfter(1))
	}
}

func TestRuleADiscardedRecordBlocksItsKeyWhileItIsReserved(t *testing.T) {
	for name, discard := range map[string]func(*sharepartition.Partition) int64{
		"purge":     func(p *sharepartition.Partition) int64 { purged, _ := p.Purge(1); return purged },
		"retention": func(p *sharepartition.Partition) int64 { return p.FinishRemoved(1) },
	} {
		t.Run(name, func(t *testing.T) {
			set := share.Settings{DeliveriesMax: 5, LocksMax: 10, LockDuration: 30_000, Renew: true, Ordered: true}
			b := &bench{p: sharepartition.NewPartition(0, group, &set, share.State{}), r: rand.New(rand.NewPCG(1, 1))}
			b.add(1, "ann")
			b.take(&sharepartition.Fetch{Mode: share.StopAtSuspect, Claimant: 7, Records: 1})
			b.p.Leave(b.now, 1, false)
			require.EqualValues(t, 1, discard(b.p))
			require.Zero(t, discard(b.p))

			b.p = sharepartition.NewPartition(b.now, group, &set, b.accept())
			b.add(1, "ann")
			fetchAt := func(now int64) []int64 {
				b.now = now
				b.p.Tick(now)
				b.accept()
				got, _ := b.fetch(share.StopAtSuspect, 2)
				return got
			}
			require.Empty(t, fetchAt(29_999))
			require.Equal(t, []int64{1}, fetchAt(30_000))
		})
	}
}

func TestRuleReservationsUseUpTheDeliveriesOfAMemberThatIgnoresSuspects(t *testing.T) {
	b := newBench(share.Settings{Renew: true}, share.State{})
	b.add(1, "")
	deliveries := 0
	for range 10 {
		f := sharepartition.Fetch{Mode: share.Relaying, Claimant: 7, Records: 1}
		got := b.take(&f)
		require.Equal(t, len(got) > 0, f.Reclaimable)
		deliveries += len(got)
		b.p.Leave(b.now, 1, false)
		b.now += share.ReclaimWait
		b.p.Tick(b.now)
		b.accept()
	}
	require.Equal(t, 5, deliveries)
}
