package share

// Letter is a record whose dead letter is to be written.
type Letter struct {
	Offset int64
	Fate   Fate
	Count  int
	Reason string
}

// Letters returns those that are next. With a ticket, the caller writes them as one batch and calls LettersWritten. Without one they are the oldest n at most, and
// the caller has as many stamped as fit into a batch. One batch has a ticket at a time.
func (p *Partition) Letters(n int) (out []Letter, t Ticket) {
	offsets := p.stamped
	if len(offsets) == 0 && p.HasLetters() {
		offsets = p.dying[:min(n, len(p.dying))]
	}
	for _, offset := range offsets {
		e := p.at(offset)
		out, t = append(out, Letter{offset, e.fate, int(e.count), p.reasons[offset]}), Ticket(e.due)
	}
	return out, t
}

// HasLetters says that Letters returns some.
func (p *Partition) HasLetters() bool {
	return len(p.stamped) > 0 || len(p.dying) > 0 && p.Has(p.stampedIn)
}

// Stamp gives the first n Letters a ticket. Letters returns them again once that is saved.
func (p *Partition) Stamp(n int, t Ticket) {
	for _, offset := range p.dying[:n] {
		e := p.at(offset)
		p.decide(e, e.fate, int64(t))
	}
	p.dying, p.stampedIn = p.dying[n:], p.Confirm()
}

// LettersWritten says that the Letters with a ticket are written.
func (p *Partition) LettersWritten() {
	for _, offset := range p.stamped {
		p.decide(p.at(offset), Done, 0)
	}
	p.stamped = nil
}

// Postpone puts the Letters with a ticket, or else the first one, behind the others, so that what cannot be written holds up no other. They lose their ticket.
func (p *Partition) Postpone() {
	if len(p.stamped) == 0 {
		p.dying = append(p.dying[1:], p.dying[0])
	}
	for _, offset := range p.stamped {
		e := p.at(offset)
		p.decide(e, e.fate, 0)
	}
	p.stamped = nil
}
