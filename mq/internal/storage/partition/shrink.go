package partition

import (
	"bytes"

	"github.com/vivarium-go/vivarium/wal"
)

// shrinkBytesMin is the least room for which a log is written anew.
const shrinkBytesMin = 64 << 10

// Shrink gives back the room that deleted records still take, in a log that gets no appends.
// Those recycle a spare file, and begin the segment that lets the last one go.
func (p *Partition) Shrink() error {
	p.upkeep.lock()
	defer p.upkeep.unlock()
	l := p.log.Load()
	if l == nil || p.usable() != nil {
		return nil
	}
	l.RemoveSpare()
	p.change.lock()
	defer p.change.unlock()
	key, ok := l.Last()
	if !ok || min(p.logStart.Load(), p.pinnedFrom()) < p.leo.Load() || l.Size() < shrinkBytesMin {
		return nil
	}
	r := l.NewReader(key)
	last, err := r.Next()
	last.Payload = bytes.Clone(last.Payload)
	_ = r.Close()
	if err != nil || l.Size()-int64(len(last.Payload)) < shrinkBytesMin {
		return err
	}
	if _, err := p.touch(0); err != nil {
		return err
	}
	closeCursors(p.takeCursors())
	if err := keepOnly(l, last); err != nil {
		return p.fail(err)
	}
	return nil
}

// keepOnly leaves a log with its last batch, which tells the latest leader epoch. A crash
// in between leaves it empty, and it is opened at the log start offset, which is its end.
func keepOnly(l *wal.Log, last wal.Record) error {
	if err := l.Sync(); err != nil {
		return err
	}
	if err := l.Reset(last.Key); err != nil {
		return err
	}
	l.RemoveSpare()
	if err := l.Append(last); err != nil {
		return err
	}
	return l.Sync()
}
