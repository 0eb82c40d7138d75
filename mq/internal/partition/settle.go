package partition

// Unsettled is how many bytes were appended or recovered since the last Settle. A start
// after a kill may have to read them.
func (p *Partition) Unsettled() int64 { return p.unsettled.Load() }

// Settle syncs the log and writes checkpoints of it and of the state, so that a start after
// a kill reads none of the batches that it has now.
func (p *Partition) Settle() error {
	p.upkeep.lock()
	defer p.upkeep.unlock()
	l := p.log.Load()
	if err := p.usable(); p.unsettled.Swap(0) == 0 || err != nil || l == nil {
		return err
	}
	if err := l.Checkpoint(); err != nil {
		return p.fail(err)
	}
	p.change.lock()
	p.sinceCkpt = max(p.sinceCkpt, 1) // what was replayed is not counted
	p.change.unlock()
	return p.checkpoint(1)
}
