package sharepartition

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// A verdict normally takes effect once it is saved, so that the next leader knows of it. If the Store ends with the
// leader's process, there may never be a next leader. Partition.SavesAcceptsLater is for that case:
//
//  1. An accept finishes its record at once, and asks for no change. The entry may be removed before the next change.
//  2. Any change that is sent for another reason includes those accepts.
//  3. The caller uses SaveAccepts from time to time, and before anything reads the Store. Leave and Retire call it.
//
// All other verdicts wait for their change as usual.

// acceptUnsaved is step 1.
func (p *Partition) acceptUnsaved(now int64, e *entry, a *share.Ack) {
	// applyVerdict enters e into the next change, and asks for that change. Take both back.
	neededSave, decided := p.needsSave, len(p.decided)
	p.applyVerdict(now, e, a)
	p.needsSave = neededSave
	p.decided = p.decided[:decided]

	if e.offset < p.sentFirstUnread { // the Store lists the record as unfinished
		p.alsoToSave = append(p.alsoToSave, e.offset)
	}
	p.acceptsChange = p.sentChange + 1
	p.enterPhase(now, e)
}

// hasUnsentAccepts reports whether accepts have taken effect since the last change was sent.
func (p *Partition) hasUnsentAccepts() bool { return p.acceptsChange > p.sentChange }

// SaveAccepts asks for a change if accepts have taken effect that no change includes yet. It returns the change to wait
// for, or 0 if the Store has all accepts that have taken effect.
func (p *Partition) SaveAccepts() (change int64) {
	if p.hasUnsentAccepts() {
		return p.ForceChange()
	}
	if p.IsSaved(p.acceptsChange) {
		return 0
	}
	return p.acceptsChange
}
