package sharepartition

import (
	"cmp"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// After an election, the old and the new leader of a partition may both try to save a group's state, and their calls
// may be repeated or delayed. The Store accepts changes from one owner only, and only in order.
//
//  1. A leader sends Claim with its leader epoch and a random owner id. That fences the previous owner.
//  2. The owner sends Save with consecutive numbers. The Store accepts the next number, or the last one again.
//  3. Reset, Delete or another Claim ends the ownership, and further saves fail with FencedStateEpoch.
//
// A State lists a group's unfinished records as "runs": ranges of offsets with the same delivery state. A Part names a
// partition by topic id and index. A "date" is a wall-clock time.

// storedState is one group's state in one partition.
//
// Its records are a snapshot in slot 0, and later changes in slots 1, 2 and so on. The slot is part of the key, so
// compaction keeps the last snapshot and every change after it. Leftover older changes precede that snapshot.
type storedState struct {
	savedAt                   int64 // the date of the last write
	leaderEpoch               int32
	owner                     uint64
	changeNumber              int64
	state                     history  // a base and the changes since; current merges them
	formerOwners              []uint64 // the last owners that were replaced, whose claims may still arrive again
	snapshotKey               []byte   // cached by keyOf
	slot, highestSlot         int      // the last slot written, and the highest that may have a record
	snapshotRuns, changedRuns int      // the sizes of the last snapshot, and of all changes since
	absent                    bool     // there is no snapshot, or its tombstone is in flight
	deleteIfMissing           bool     // the next sweep deletes it unless the topic exists

	// A state has the handlers' last errors, which may quote their records and so must not outlast them for ever.
	// errorsInSlot counts the errors in each slot, so that slots with outdated ones can be overwritten.
	errorsInSlot  map[int]int64
	eraseErrorsAt int64 // from then on, outdated errors are erased at any cost
}

// savedIn returns the leader epoch in which the state's offsets were read. k may be nil. A Reset brings offsets from
// an unknown epoch, so without an owner LeaderEpoch only fences.
func (k *storedState) savedIn() wire.OptionalEpoch {
	if k == nil || k.absent || k.owner == 0 {
		return wire.UnknownEpoch
	}
	return wire.EpochOf(k.leaderEpoch)
}

// outdates reports whether a Claim's End was chosen for another epoch than the state's. k may be nil.
func (k *storedState) outdates(c *share.Call) bool {
	repeated := k != nil && !k.absent && k.owner == c.Owner // the claim's first copy has changed the epoch
	return c.Number != 0 && !repeated && c.Number != share.IfSavedIn(k.savedIn())
}

// replaceOwner makes owner the only writer, and fences the previous owner if that is a different one.
func (k *storedState) replaceOwner(owner uint64) {
	if owner == k.owner {
		return
	}
	if k.owner != 0 {
		k.formerOwners = append(k.formerOwners[max(len(k.formerOwners)-formerMax+1, 0):], k.owner)
	}
	k.owner = owner
	k.changeNumber = 0
}

// noteRecord notes a snapshot or a change that is written or loaded.
func (k *storedState) noteRecord(slot int, state *share.State) {
	k.noteErrors(slot, state.ErrorCount())
	k.slot = slot
	k.highestSlot = max(k.highestSlot, slot)
	k.changedRuns += len(state.Runs)
	if slot == snapshotSlot {
		k.snapshotRuns = len(state.Runs)
		k.changedRuns = 0
	}
}

// noteClockSetBack keeps a clock that was set back from lengthening locks and retry waits. The only sign of that is a
// k.SavedAt in the future, which the next write replaces. So State.SavedAt stamps each wait with that date (Run.AsOf).
func (k *storedState) noteClockSetBack(date int64) {
	if setBackSince(k.savedAt, date) > 0 {
		k.state = history{base: k.state.current().SavedAt(k.savedAt)}
	}
}

// snapshotDue reports whether the slots are used up. A large state has more of them, or its snapshots would cost each
// change many kilobytes.
func (k *storedState) snapshotDue() bool {
	if k.snapshotRuns > usualPendingMax {
		return k.slot >= share.SlotsMax || k.changedRuns >= k.snapshotRuns
	}
	return k.slot >= usualSlotsMax
}

// doubtSnapshot makes the next save a snapshot too. It is for a snapshot whose failure the owner may not notice, as
// that for a late copy of a call. Changes would then replace slots that the last stored snapshot still needs.
func (k *storedState) doubtSnapshot() { k.slot = share.SlotsMax }

// valueOf returns the record's value that saves a snapshot or a change for the present owner.
func (k *storedState) valueOf(state *share.State) share.RecordValue {
	return share.RecordValue{LeaderEpoch: k.leaderEpoch, Owner: k.owner, Number: k.changeNumber, State: *state}
}

const (
	// snapshotSlot holds a whole state, and the higher slots hold changes.
	snapshotSlot = 0
	// A state of up to smallRuns runs is always written whole.
	smallRuns = 4
	// usualPendingMax is the size above which a State counts as large.
	usualPendingMax = 20_000
	// usualSlotsMax replaces SlotsMax for a state of up to usualPendingMax runs.
	usualSlotsMax = 255
	// formerMax bounds storedState.formerOwners.
	formerMax = 16
	// responseWaitMax is how long a Call waits for its records to be replicated, in milliseconds.
	responseWaitMax = 5000
	// inFlightMax bounds the writes in flight.
	inFlightMax = 100_000
	// sweepPeriod is how often the states of deleted topics are removed, in milliseconds. The first sweep comes
	// sweepGrace after loading, since the process may not live for a whole period.
	sweepPeriod = 5 * 60 * 1000
	sweepGrace  = 10_000
)

// Store is the fsm.Machine that holds the group states of one partition of __share_group_state.
//
// It updates memory first and responds when the record is replicated. After a failed write, the next one for that state
// is a snapshot: of a repeated Save, a Claim or a Reset, or else by doubtSnapshot. So no change follows a missing one.
type Store struct {
	fsm.Outbox
	fsm.Calendar
	// GroupsMax bounds the groups with a state, since a fetch needs no membership. 0: no bound.
	GroupsMax int
	// TopicExists reports whether the broker knows a topic. If it is nil, no state is swept.
	TopicExists func(zklayout.ID) bool
	groups      map[string]map[share.Part]*storedState
	sweepAt     int64 // 0 until loading is complete
	loadDate    int64 // of the records that are being loaded
}

var _ fsm.Dated = (*Store)(nil)

// NewStore returns the store of an empty partition.
func NewStore() *Store { return &Store{groups: map[string]map[share.Part]*storedState{}} }

// findOrAdd returns a state, which it creates as absent if there was none.
func (s *Store) findOrAdd(group string, part share.Part) *storedState {
	if s.groups[group] == nil {
		s.groups[group] = map[share.Part]*storedState{}
	}
	if s.groups[group][part] == nil {
		s.groups[group][part] = &storedState{absent: true}
	}
	return s.groups[group][part]
}

func (s *Store) forget(group string, part share.Part) {
	delete(s.groups[group], part)
	if len(s.groups[group]) == 0 {
		delete(s.groups, group)
	}
}

// LoadDate implements fsm.Dated.
func (s *Store) LoadDate(millis int64) { s.loadDate = millis }

// Load implements fsm.Machine.
func (s *Store) Load(_ int64, key, value []byte) error {
	group, part, slot, err := share.ParseRecordKey(key)
	if err != nil {
		return err
	}
	if value == nil {
		s.forget(group, part)
		return nil
	}

	v, err := share.ParseRecordValue(value)
	if err != nil {
		return err
	}
	stored := s.findOrAdd(group, part)
	stored.noteRecord(slot, &v.State)
	stored.deleteIfMissing = true // its topic cannot be new, so one sweep without it is proof of deletion
	stored.savedAt = s.loadDate
	if slot == snapshotSlot {
		stored.replaceOwner(v.Owner)
		stored.leaderEpoch = v.LeaderEpoch
		stored.changeNumber = v.Number
		stored.state = history{base: v.State}
		stored.absent = false
	} else if !stored.absent { // a change without an earlier snapshot is a leftover
		stored.changeNumber = v.Number
		stored.state.add(v.State)
	}
	return nil
}

// Tick implements fsm.Machine.
func (s *Store) Tick(now int64) {
	s.Expire(now)
	switch {
	case s.sweepAt == 0:
		s.sweepAt = now + sweepGrace
	case now >= s.sweepAt && s.TopicExists != nil:
		s.sweepAt = now + sweepPeriod
		s.sweep(now)
	}
}

// Serve handles a call. The reply is a Response.
func (s *Store) Serve(now int64, token fsm.Token, c *share.Call) {
	if s.PendingWrites() >= inFlightMax {
		s.Respond(token, share.Response{Code: kerr.CoordinatorNotAvailable})
		return
	}
	creates := c.Op == share.Claim || c.Op == share.Reset
	full := s.GroupsMax > 0 && len(s.groups) >= s.GroupsMax
	if creates && full && s.groups[c.Group] == nil {
		s.Respond(token, share.Response{Code: kerr.PolicyViolation})
		return
	}

	switch c.Op {
	case share.Claim:
		s.claim(now, token, c)
	case share.Save:
		s.save(now, token, c)
	case share.Reset:
		s.reset(now, token, c)
	case share.Delete:
		s.delete(now, token, c.Group, func(p share.Part) bool { return c.Part.Topic.IsZero() || p.Topic == c.Part.Topic })
	case share.Read:
		s.Respond(token, s.read(c))
	default: // List
		s.Respond(token, s.list(c.Group))
	}
}

func (s *Store) reset(now int64, token fsm.Token, c *share.Call) {
	stored := s.findOrAdd(c.Group, c.Part)
	stored.replaceOwner(0)
	stored.absent = false
	stored.state = history{base: c.State}
	s.write(now, token, c, stored, snapshotSlot, *stored.state.current())
}

func (s *Store) read(c *share.Call) share.Response {
	stored := s.groups[c.Group][c.Part]
	if stored == nil || stored.absent {
		return share.Response{Code: kerr.UnknownTopicOrPartition}
	}
	resp := share.Response{State: *stored.state.current()}
	if stored.savedIn() != wire.UnknownEpoch {
		resp.Progress = []share.Progress{{Part: c.Part, LeaderEpoch: stored.leaderEpoch}}
	}
	return resp
}

func (s *Store) list(group string) (resp share.Response) {
	for _, part := range s.parts(group) {
		if stored := s.groups[group][part]; !stored.absent {
			state := stored.state.current()
			resp.Progress = append(resp.Progress, share.Progress{
				Part: part, LeaderEpoch: stored.leaderEpoch, Start: state.Start(), Finished: state.Next - state.Pending(),
			})
		}
	}
	return resp
}

func (s *Store) parts(group string) []share.Part {
	return slices.SortedFunc(maps.Keys(s.groups[group]), share.Part.Compare)
}

// claim serves a Claim. A repeated claim does not reset the owner's change number, because a late copy of its first
// change would then rewind the state.
func (s *Store) claim(now int64, token fsm.Token, c *share.Call) {
	if s.groups[c.Group][c.Part].outdates(c) {
		s.Respond(token, share.Response{Code: kerr.FencedStateEpoch})
		return
	}
	stored := s.findOrAdd(c.Group, c.Part)
	if c.LeaderEpoch < stored.leaderEpoch {
		s.Respond(token, share.Response{Code: kerr.FencedLeaderEpoch})
		return
	}
	if slices.Contains(stored.formerOwners, c.Owner) {
		s.Respond(token, share.Response{Code: kerr.FencedStateEpoch})
		return
	}

	if stored.absent {
		stored.absent = false
		stored.state = history{base: c.State}
	}
	// Forget progress beyond the end of a truncated log, but only for a new epoch or a state without an owner. Within
	// an epoch the log only grows, so there a low End comes from a delayed claim. One write stores the cut and the new
	// epoch, which would otherwise vouch for the lost offsets.
	if c.End < stored.state.current().Next && (c.LeaderEpoch > stored.leaderEpoch || stored.owner == 0) {
		stored.state = history{base: stored.state.current().Truncated(c.End)}
	}

	// The stored ends of locks and retry waits are dates. Allow for a clock that has been set back since, and then for
	// one that was slow when it chose them: s.History lists the periods of slow clocks.
	stored.noteClockSetBack(s.Date(now))
	stored.state = history{base: stored.state.current().Corrected(share.Date{Now: s.Date(now), History: s.History})}

	again := stored.owner == c.Owner
	stored.replaceOwner(c.Owner)
	stored.leaderEpoch = c.LeaderEpoch
	s.write(now, token, c, stored, snapshotSlot, *stored.state.current())
	if again {
		stored.doubtSnapshot()
	}
}

// save serves a Save. It writes the change into the next slot, or else a snapshot: if the Save is repeated, since its
// first write may have failed; if the slots are used up; or if the whole state is hardly larger than the change.
func (s *Store) save(now int64, token fsm.Token, c *share.Call) {
	stored := s.groups[c.Group][c.Part]
	fenced := stored == nil || stored.absent || stored.owner != c.Owner
	if fenced || (c.Number != stored.changeNumber && c.Number != stored.changeNumber+1) {
		s.Respond(token, share.Response{Code: kerr.FencedStateEpoch})
		return
	}
	again := c.Number == stored.changeNumber
	stored.changeNumber = c.Number
	stored.state.add(c.State)
	if again || stored.snapshotDue() || stored.state.hasAtMost(smallRuns+len(c.State.Runs)) {
		s.write(now, token, c, stored, snapshotSlot, *stored.state.current())
	} else {
		s.write(now, token, c, stored, stored.slot+1, c.State)
	}
	if again {
		stored.doubtSnapshot()
	}
}

// write puts a snapshot or a change into a slot.
func (s *Store) write(now int64, token fsm.Token, c *share.Call, stored *storedState, slot int, state share.State) {
	stored.noteRecord(slot, &state)
	stored.savedAt = s.Date(now)
	reply := codeResponse
	if c.Op == share.Claim {
		claimed := state // only this copy moves to the heap
		reply = func(code kerr.Code) any { return share.Response{Code: code, State: claimed} }
	}
	key := stored.keyOf(c.Group, c.Part, slot)
	s.Send(&fsm.PendingWrite{Token: token, Deadline: now + responseWaitMax, Reply: reply},
		fsm.Record{Key: key, Value: share.EncodeRecordValue(new(stored.valueOf(&state)))})
}

// keyOf returns the record key of a slot. It caches that of the snapshot.
func (k *storedState) keyOf(group string, part share.Part, slot int) []byte {
	if slot != snapshotSlot {
		return share.EncodeRecordKey(group, part, slot)
	}
	if k.snapshotKey == nil {
		k.snapshotKey = share.EncodeRecordKey(group, part, slot)
	}
	return k.snapshotKey
}

func codeResponse(code kerr.Code) any {
	if code == kerr.None {
		return success
	}
	return share.Response{Code: code}
}

// success is boxed once, which spares each save an allocation.
var success any = share.Response{}

// delete writes the tombstones of states, one write each, since one batch may not hold them all. The last write
// responds for all, unless token is fsm.NoToken.
func (s *Store) delete(now int64, token fsm.Token, group string, selected func(share.Part) bool) {
	var last *fsm.PendingWrite
	failed := kerr.None
	for _, part := range s.parts(group) {
		if !selected(part) {
			continue
		}
		stored := s.groups[group][part]
		stored.absent = true
		records := make([]fsm.Record, stored.highestSlot+1)
		for slot := range records {
			records[slot].Key = share.EncodeRecordKey(group, part, slot)
		}
		last = &fsm.PendingWrite{Deadline: now + responseWaitMax, Then: func(_ int64, code kerr.Code) {
			if code != kerr.None {
				failed = code
			} else if stored.absent && s.groups[group][part] == stored {
				s.forget(group, part)
			}
		}}
		s.Send(last, records...)
	}

	if last != nil {
		last.Token = token
		last.Reply = func(code kerr.Code) any { return share.Response{Code: cmp.Or(code, failed)} }
	} else if token != fsm.NoToken {
		s.Respond(token, share.Response{})
	}
}

// sweep deletes the states of missing topics. A state that was created in this leadership must be missing twice in a
// row: its topic may just be new, and a broker that is cut off from ZooKeeper does not stay a leader for two periods.
// sweep also erases outdated errors.
func (s *Store) sweep(now int64) {
	for _, group := range slices.Sorted(maps.Keys(s.groups)) {
		missingTwice := map[share.Part]bool{}
		for _, part := range s.parts(group) {
			stored := s.groups[group][part]
			missing := !s.TopicExists(part.Topic)
			if missing && stored.deleteIfMissing {
				missingTwice[part] = true
			}
			stored.deleteIfMissing = missing
		}
		s.delete(now, fsm.NoToken, group, func(p share.Part) bool { return missingTwice[p] })

		for _, part := range s.parts(group) {
			if stored := s.groups[group][part]; stored.erasureDue(now) {
				s.eraseErrors(now, group, part, stored)
			}
		}
	}
}
