package broker

import (
	"cmp"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/partition"
)

// A saved high watermark may be late, which costs a follower or a new leader a moment. It must never be early: a start
// takes one beyond the log's end as evidence that records are lost.

// saveWatermarks writes the high watermarks of all data directories.
func (h *localReplicas) saveWatermarks() {
	if err := h.disks.each(h.saveWatermarksOf); err != nil {
		h.log.Warn("saving high watermarks failed", "err", err)
	}
}

func (h *localReplicas) saveWatermarksOf(d *brokerDisk) error {
	d.saving <- struct{}{}
	defer func() { <-d.saving }()
	all := slices.DeleteFunc(h.partitions(), func(p *localReplica) bool { return p.disk.Load() != d })
	offsets := make([]partition.Offset, len(all))
	for i, p := range all {
		p.mu.Lock()
		hw := p.mu.core.Checkpoint()
		p.mu.savedMax = max(p.mu.savedMax, hw)
		p.mu.Unlock()
		offsets[i] = partition.Offset{TopicID: p.key.topic, Partition: p.key.index, Offset: hw}
	}
	sorted := slices.Concat(offsets, h.watermarksOfBroken(d))
	slices.SortFunc(sorted, func(a, b partition.Offset) int {
		return cmp.Or(slices.Compare(a.TopicID[:], b.TopicID[:]), cmp.Compare(a.Partition, b.Partition))
	})
	if err := partition.SaveOffsets(d.fs, d.name(offsetsFile), sorted); err != nil {
		d.doubt()
		return err
	}
	for i, p := range all {
		p.mu.Lock()
		p.mu.savedMax = offsets[i].Offset
		p.mu.Unlock()
	}
	return nil
}

// watermarksOfBroken returns what the start found of replicas that cannot be opened: a repair may shorten their logs.
func (h *localReplicas) watermarksOfBroken(d *brokerDisk) (offsets []partition.Offset) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	for key := range h.mu.broken {
		if hw := d.watermarks[key]; hw > 0 && h.mu.byID[key] == nil {
			offsets = append(offsets, partition.Offset{TopicID: key.topic, Partition: key.index, Offset: hw})
		}
	}
	return offsets
}

// lowerWatermark saves the high watermarks if the replica's may be too high on disk: its log is about to be truncated,
// or its loss has been accepted. The log is locked.
func (p *localReplica) lowerWatermark() error {
	p.mu.Lock()
	early := p.mu.savedMax > p.mu.core.Checkpoint()
	p.mu.Unlock()
	if !early {
		return nil
	}
	return p.host.saveWatermarksOf(p.disk.Load())
}
