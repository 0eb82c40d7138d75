package share

const (
	// paceWindow is how much work a receiver fetches ahead, in microseconds of its handlers' time.
	paceWindow = 50_000
	// aheadMax bounds those messages, unless the receiver has more handlers than that.
	aheadMax = 1000
)

// Pace decides how many messages a receiver fetches ahead: as many as its handlers finish in paceWindow. It divides the
// time for which handlers were busy by the messages that they finished, so it need not read the clock for each message.
// Times are in microseconds.
type Pace struct {
	// Handlers is how many messages the receiver works on at a time.
	Handlers int
	// Done counts the messages that were finished since the last estimate. The caller increments it.
	Done int

	busy       int   // how many handlers are busy
	at, work   int64 // work is the handlers' busy time from the last estimate until at
	perMessage int64 // the estimate for one message
	ahead      int   // how many messages to fetch ahead
}

// Busy records how many handlers are busy from now on.
func (p *Pace) Busy(now int64, handlers int) {
	p.work += int64(p.busy) * (now - p.at)
	p.at = now
	p.busy = handlers
}

// Update revises the estimated time per message. The estimate rises at once, also while no handler finishes. It falls
// by half at most, and only after as many messages as there are handlers. So a quick message among slow ones
// fetches little.
func (p *Pace) Update(now int64) {
	p.Busy(now, p.busy)
	measured := p.work / int64(max(p.Done, p.Handlers))
	if p.Done < p.Handlers {
		p.perMessage = max(p.perMessage, measured)
	} else {
		p.perMessage = max(measured, (p.perMessage+measured)/2)
		p.ahead = 2 * (p.ahead + p.Handlers) // grows step by step, up to the limits below
		p.work = 0
		p.Done = 0
	}

	limit := min(p.ahead, max(aheadMax, p.Handlers))
	finishedPerWindow := int64(p.Handlers) * paceWindow / max(p.perMessage, 1)
	p.ahead = int(min(int64(limit), finishedPerWindow))
}

// Gather returns how long a receiver may hold its verdicts back, to send them with its next fetch. took is the duration
// of the last full fetch. Waiting pays only if round trips limit the rate, that is, if the handlers finish the messages
// fetched ahead in less than took. Otherwise the result is 0.
func (p *Pace) Gather(took int64) int64 {
	if p.ahead == 0 || took <= int64(p.ahead)*p.perMessage/int64(p.Handlers) {
		return 0
	}
	return min(took, paceWindow)
}

// Ahead returns how many messages may wait for a handler.
func (p *Pace) Ahead() int { return p.ahead }

// AcceptDelay returns for how many milliseconds a member may hold back its accepts of the records that it has just
// locked, so that they share one save. saveTook is the duration of the last save, in microseconds. The delay is 0 if
// another record could have to wait for those accepts, or if saves cost next to nothing.
func (p *Partition) AcceptDelay(saveTook int64) uint8 {
	nearLimit := p.lockCount > p.settings.LocksMax/4 || p.tracked() > p.settings.PendingLimit()/2
	if p.settings.Ordered || p.settings.DurableLocks || nearLimit {
		return 0
	}
	const delayInSaves = 50 // saves then take 2 % of the disk's time
	return uint8(min(delayInSaves*saveTook, paceWindow) / 1000)
}
