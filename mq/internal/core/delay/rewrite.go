package delay

import (
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A log is trimmed only at its start, so a waiting message keeps the bytes of all later ones that have ended: those
// that were delivered or cancelled. A rewrite bounds that time:
//
//  1. It begins when the first waiting message is Limits.RewriteAge old, and an ended one lies behind it.
//  2. Each round then moves the next slice of waiting messages to the log's end, and delivers the due ones as usual.
//     The caller trims the log between two slices, so the disk needs no room for a second copy of all messages.
//  3. It ends when all messages that waited at its beginning have moved. They are in their former order again, and
//     stay where they are for another RewriteAge.
//
// A log that is mostly delivered gets a rewrite too, if the disk has no room to move all its messages in one round.
//
// Nothing is stored. The next leader applies the first rule again.

// rewrite is a Schedule's state for that.
type rewrite struct {
	endedTo int64 // no ended message lies at or after this offset
	end     int64 // the latest rewrite moves the messages below this offset
	movedTo int64 // the Floor after the latest slice
	isHeld  bool
	isTight bool // see MoveInSlices
}

// RewriteAt returns when the next slice is to move, or share.Never. It ignores HoldRewrite.
func (s *Schedule) RewriteAt() int64 {
	switch {
	case len(s.spans) == 0:
		return share.Never
	case s.spans[0].first < s.rewrite.end, s.rewrite.isTight && s.mostlyDelivered():
		return 0
	case s.spans[0].first < s.rewrite.endedTo:
		return s.spans[0].timestamp + s.limits.RewriteAge
	}
	return share.Never
}

// HoldRewrite says whether the next slice must wait, as for free space.
func (s *Schedule) HoldRewrite(held bool) { s.rewrite.isHeld = held }

// WholeMoveBytes returns the size of the waiting messages if the log is mostly delivered, and they are more than a
// slice. Otherwise it returns 0.
func (s *Schedule) WholeMoveBytes() int64 {
	if !s.mostlyDelivered() || s.waitingBytes <= s.limits.SliceBytes {
		return 0
	}
	return s.waitingBytes
}

// MoveInSlices says whether the waiting messages must not move in one round, as when the disk is too tight for
// WholeMoveBytes.
func (s *Schedule) MoveInSlices(isTight bool) { s.rewrite.isTight = isTight }

// movesAllAtOnce reports whether the next round moves all waiting messages, to free space or for Names.mustMove.
func (s *Schedule) movesAllAtOnce() bool {
	return (s.mostlyDelivered() || s.Names.mustMove) && !s.rewrite.isTight
}

// nextSliceAt is RewriteAt, unless the rewrite is held.
func (s *Schedule) nextSliceAt() int64 {
	if s.rewrite.isHeld {
		return share.Never
	}
	return s.RewriteAt()
}

// SliceBytes returns the size of the messages that the next slice moves.
func (s *Schedule) SliceBytes() int64 {
	_, bytes := s.nextSlice()
	return bytes
}

// MovedTo returns the offset up to which the caller must trim the log to free what the slices have left behind.
func (s *Schedule) MovedTo() int64 { return s.rewrite.movedTo }

// nextSlice returns how many of the first spans make up the next slice, and their size.
func (s *Schedule) nextSlice() (spans int, bytes int64) {
	end := s.rewriteEnd()
	for spans < len(s.spans) && s.spans[spans].first < end && bytes < s.limits.SliceBytes {
		bytes += s.spans[spans].bytes
		spans++
	}
	return spans, bytes
}

// rewriteEnd returns the end of the rewrite that is under way, or else of one that would begin now.
func (s *Schedule) rewriteEnd() int64 {
	if len(s.spans) > 0 && s.spans[0].first < s.rewrite.end {
		return s.rewrite.end
	}
	return s.indexedTo
}

// beginSlice makes the round that is beginning move the next slice.
func (s *Schedule) beginSlice() {
	s.rewrite.end = s.rewriteEnd()
	s.spansToMove, _ = s.nextSlice()
	s.rewrite.movedTo = s.spans[s.spansToMove-1].end
}

// noteEnded notes that the record at an offset is a message that no longer waits there.
func (s *Schedule) noteEnded(offset int64) { s.rewrite.endedTo = max(s.rewrite.endedTo, offset+1) }
