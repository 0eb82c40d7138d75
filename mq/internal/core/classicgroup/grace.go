package classicgroup

import "slices"

// An embedded broker is switched off together with its consumers, whose offsets may pass their retention meanwhile. So
// a coordinator keeps such offsets for a grace period after its start (Config.OffsetsGrace). If every start began a new
// period, nothing would expire in a service that restarts daily. So the period's start is stored with each offset that
// needs it, and later coordinators go by that date.

const (
	// graceRepeatsAfter is how long after the start of one grace period a coordinator's start begins another, in
	// milliseconds. An offset that still exists by then shows that no coordinator has run for days.
	graceRepeatsAfter = 4 * 24 * 60 * 60 * 1000
	// graceBatch is how many offsets get their grace period in one write, which must fit into a record batch.
	graceBatch = 100
)

// grantGrace stores this coordinator's start with a group's offsets that would expire within its grace period. It
// leaves out the busy ones, where the record would undo a commit or a deletion.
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
		g.writeOffsets(0, Commit{Group: e.name, Offsets: offsets}, nil)
	}
}

// inGrace reports whether a grace period keeps an offset, be it stored or not yet.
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

	cameBack := g.emptySince(e) > o.GraceStart
	switchedOffAgain := g.SafeDate(g.loadedAt)-o.GraceStart >= graceRepeatsAfter
	return o.GraceStart == 0 || cameBack || switchedOffAgain
}

// emptySince returns the date at which a group's last member left, or 0 if it has members or never had any.
func (g *Groups) emptySince(e *entry) int64 {
	if k := g.nonClassicGroup(e.name); k != nil {
		_, since := k.Subscribed()
		return since
	}
	if e.hasNoMembers() && e.group.protocolType != "" {
		return e.group.stateChangedAt
	}
	return 0
}
