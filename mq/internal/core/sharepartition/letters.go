package sharepartition

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// A record that a group gives up is "dying" until its dead letter is written. The letter must be written once even if
// the leader fails, so its batch gets a BatchID, by which the dead-letter topic drops a second copy.
//
//  1. Letters returns dying records, and the caller gives some of them a batch id with AssignBatchID.
//  2. When that id is saved, Letters returns the same records with it, and the caller writes the batch.
//  3. LettersWritten finishes the records. If the batch is refused, PostponeLetters lets others go first.
//
// A record's Fate says why it was given up. setFate stores a fate with a batch id, or noDue for none. Once that
// is saved, a dying record appears in Partition.dyingWithBatchID if it has an id, and otherwise in Partition.dying.

// GivenUp counts the records that were given up for one reason.
type GivenUp struct {
	Reason  string
	First   int64 // the lowest offset
	Records int
}

// countGivenUp adds an entry that the broker has given up by itself, without a member's verdict, to the counts.
func countGivenUp(counts []GivenUp, e *entry) []GivenUp {
	reason := "the last delivery ended without a verdict"
	switch {
	case e.fateToReport == share.Done:
		reason = "the record has left the log before its retry"
	case e.fateToReport == share.Expired:
		reason = share.ReasonExpired
	case e.fateToReport == share.Rejected: // the broker rejects a record that no filter wants any more
		reason = ReasonUnwanted
	case e.overtaken:
		reason = ReasonOvertaken
	case e.suspect():
		reason = ReasonCrashed
	}
	for i := range counts {
		if counts[i].Reason == reason {
			counts[i].Records++
			return counts
		}
	}
	return append(counts, GivenUp{reason, e.offset, 1})
}

// Letters returns the next dead letters. If they have a batch id, the caller writes them as one batch and calls
// LettersWritten. Otherwise Letters returns up to n of the oldest, and the caller calls AssignBatchID for as many as
// fit into a batch. Only one batch has a batch id at a time.
func (p *Partition) Letters(n int) (out []share.Letter, id share.BatchID) {
	offsets := p.dyingWithBatchID
	if len(offsets) == 0 && p.HasLetters() {
		offsets = p.dying[:min(n, len(p.dying))]
	}
	for _, offset := range offsets {
		e := p.entryAt(offset)
		out = append(out, share.Letter{Offset: offset, Fate: e.fate, Count: int(e.deliveries), Reason: p.letterReason(e)})
		id = share.BatchID(e.due) // a dying entry keeps its batch id in place of a due time
	}
	return out, id
}

func (p *Partition) letterReason(e *entry) string {
	switch {
	case e.fate == share.Exhausted && e.suspect() && !e.overtaken:
		return ReasonCrashed
	case e.fate == share.Expired:
		return p.stats.lastError(e.offset) // the error of its last failed delivery, if any
	}
	return p.reasons[e.offset]
}

// HasLetters reports whether Letters would return any. There are none while a batch id is being saved.
func (p *Partition) HasLetters() bool {
	return len(p.dyingWithBatchID) > 0 || (len(p.dying) > 0 && p.IsSaved(p.batchIDChange))
}

// AssignBatchID gives the first n Letters a batch id. Letters returns them again once that is saved.
func (p *Partition) AssignBatchID(n int, id share.BatchID) {
	for _, offset := range p.dying[:n] {
		e := p.entryAt(offset)
		p.setFate(e, e.fate, int64(id))
	}
	p.dying = p.dying[n:]
	p.batchIDChange = p.ForceChange() // the number of the save that will carry the id
}

// LettersWritten records that the Letters with a batch id are written. redrivable has the offsets of those that
// include their record's payload. Only such a letter stands for the record's copies (coalesce.go).
func (p *Partition) LettersWritten(redrivable []int64) {
	for _, offset := range redrivable {
		if run, found := p.coalescing.lastRuns[offset]; found {
			p.coverCopies(p.entryAt(offset), run)
		}
	}
	for _, offset := range p.dyingWithBatchID {
		p.setFate(p.entryAt(offset), share.Done, noDue)
	}
	p.dyingWithBatchID = nil
}

// PostponeLetters moves the Letters with a batch id, or else the first one, to the back and drops their batch id, so
// that an unwritable letter blocks no others.
func (p *Partition) PostponeLetters() {
	if len(p.dyingWithBatchID) == 0 {
		p.dying = append(p.dying[1:], p.dying[0])
	}
	for _, offset := range p.dyingWithBatchID {
		e := p.entryAt(offset)
		p.setFate(e, e.fate, noDue)
	}
	p.dyingWithBatchID = nil
}
