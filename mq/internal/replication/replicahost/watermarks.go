package replicahost

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// A saved high watermark may be too low, which costs a follower or a new leader a moment. It must never be too high: a
// start takes one beyond the log's end as evidence that records are lost.

// saveWatermarks writes the high watermarks of all data directories.
func (h *Host) saveWatermarks() {
	if err := h.dirs.Each(h.saveWatermarksOf); err != nil {
		h.log.Warn("saving high watermarks failed", "err", err)
	}
}

// watermarksOfBroken returns the saved high watermarks of replicas that cannot be opened. They are kept because a
// repair may shorten those logs.
func (h *Host) watermarksOfBroken(d *logdir.Dir) (offsets []partition.Offset) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	for key := range h.mu.broken {
		if hw := d.SavedWatermark(key); hw > 0 && h.mu.byID[key] == nil {
			offsets = append(offsets, partition.Offset{TopicID: key.Topic, Partition: key.Index, Offset: hw})
		}
	}
	return offsets
}

// lowerWatermark saves the high watermarks if the replica's may be too high on disk: its log is about to be truncated,
// or its loss has been accepted. The log is locked.
func (p *Replica) lowerWatermark() error {
	p.mu.Lock()
	early := p.mu.savedMax > p.mu.core.Checkpoint()
	p.mu.Unlock()
	if !early {
		return nil
	}
	return p.host.saveWatermarksOf(p.dir.Load())
}

// saveWatermarksOf writes the high watermarks of one data directory.
func (h *Host) saveWatermarksOf(d *logdir.Dir) error {
	defer h.saveTopicNames(d)
	written := map[*Replica]int64{}
	return d.SaveWatermarks(func() []partition.Offset {
		var offsets []partition.Offset
		for _, p := range h.All() {
			if p.dir.Load() != d {
				continue
			}
			p.mu.Lock()
			written[p] = p.mu.core.Checkpoint()
			p.mu.savedMax = max(p.mu.savedMax, written[p])
			p.mu.Unlock()
			offsets = append(offsets, partition.Offset{TopicID: p.key.Topic, Partition: p.key.Index, Offset: written[p]})
		}
		return slices.Concat(offsets, h.watermarksOfBroken(d), h.watermarksOfForgotten(d))
	}, func() {
		for p, hw := range written {
			p.mu.Lock()
			p.mu.savedMax = hw
			p.mu.Unlock()
		}
	})
}
