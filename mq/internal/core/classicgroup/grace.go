package classicgroup

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
)

// An embedded broker is switched off together with its consumers. Say that offsets are retained for a week, and the
// service is off for two. At the next start all offsets are overdue, and the coordinator could delete them before the
// consumers have rejoined. So it keeps them for a grace period after its start (Config.OffsetsGrace).
//
// If every start began a new period, nothing would expire in a service that restarts often. So the coordinator stores
// the period's start in Offset.GraceStart, and a later coordinator decides by that date:
//
//	the offset                                      the later coordinator
//	has no GraceStart                               begins a period
//	is of a group that has become empty since then  begins a new period
//	has a GraceStart older than graceRepeatsAfter   begins a new period
//	has any other GraceStart                        lets the stored period run out
//
// Groups.expireGroup calls grantGrace for an entry, which is one group with its offsets. It then spares the offsets
// that are inGrace.
//
// g.now and g.loadedAt, the coordinator's start, are readings of its own timer, whereas stored times are dates.
// SafeDate converts a reading to a date, and lags while the wall clock may be wrong. Corrected moves a stored date
// forward if the clock was behind when it was stored. Both keep offsets from expiring early.

const (
	// graceRepeatsAfter is the age, in milliseconds, at which a stored grace period no longer rules out a new one. A
	// running coordinator would have deleted the offset by then, so the service must have been switched off again.
	graceRepeatsAfter = 4 * 24 * 60 * 60 * 1000
	// graceBatch is how many offsets get their grace period in one write, which must fit into a record batch.
	graceBatch = 100
)

// grantGrace rewrites the offsets that would expire within this coordinator's grace period, with GraceStart set. It
// skips an offset that is busy with a commit or a deletion, which the rewritten record would undo.
func (g *Groups) grantGrace(e *entry, busy func(TopicPartition) bool) {
	if !g.startedRecently() {
		return
	}

	start := g.SafeDate(g.loadedAt)
	var granted []OffsetCommit
	for _, tp := range g.expired(e, start+g.cfg.OffsetsGrace) {
		if !busy(tp) && g.isOwedGrace(e, tp) {
			o, _ := e.offsets.Lookup(tp)
			o.GraceStart = start
			granted = append(granted, OffsetCommit{tp, o})
		}
	}

	for offsets := range slices.Chunk(granted, graceBatch) {
		g.writeOffsets(fsm.NoToken, Commit{Group: e.name, Offsets: offsets}, nil)
	}
}

// inGrace reports whether an offset is within a grace period, including one that grantGrace has yet to store.
func (g *Groups) inGrace(e *entry, tp TopicPartition) bool {
	if g.startedRecently() && g.isOwedGrace(e, tp) {
		return true
	}
	o, _ := e.offsets.Lookup(tp)
	return o.GraceStart > 0 && g.SafeDate(g.now)-g.Corrected(o.GraceStart) < g.cfg.OffsetsGrace
}

func (g *Groups) startedRecently() bool { return g.now-g.loadedAt < g.cfg.OffsetsGrace }

// isOwedGrace reports whether this coordinator's start begins a grace period for an offset.
func (g *Groups) isOwedGrace(e *entry, tp TopicPartition) bool {
	o := e.offsets.byPartition[tp]
	if o.recordOffset >= g.loadedEnd { // written since the start
		return false
	}

	neverGranted := o.GraceStart == 0
	hadMembersSince := g.emptySince(e) > o.GraceStart
	switchedOffAgain := g.SafeDate(g.loadedAt)-o.GraceStart >= graceRepeatsAfter
	return neverGranted || hadMembersSince || switchedOffAgain
}

// emptySince returns the date at which a group's last member left, or 0 if it has members or never had any.
func (g *Groups) emptySince(e *entry) int64 {
	if k := g.nonClassicGroup(e.name); k != nil { // a group of KIP-848, or a share group
		_, since := k.Subscribed()
		return since
	}
	if e.hasNoMembers() && e.group.protocolType != "" { // a group gets its protocol type from its first member
		return e.group.stateChangedAt
	}
	return 0
}
