package logdir

import (
	"cmp"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// SavedWatermark returns the high watermark with which a replica is opened: the last one given to KeepWatermark, or
// else the one that was in the file when the directory was opened.
func (d *Dir) SavedWatermark(key Key) int64 {
	d.updates.Lock()
	defer d.updates.Unlock()
	if hw, ok := d.updates.watermarks[key]; ok {
		return hw
	}
	return d.watermarks[key]
}

// KeepWatermark sets what SavedWatermark returns, for a replica that is closed to be opened again.
func (d *Dir) KeepWatermark(key Key, hw int64) {
	d.updates.Lock()
	defer d.updates.Unlock()
	d.updates.watermarks[key] = hw
}

// SaveWatermarks replaces the file of high watermarks by what collect returns, and on success calls saved. Both run
// under the lock of the file, so that an older list never replaces a newer one.
func (d *Dir) SaveWatermarks(collect func() []partition.Offset, saved func()) error {
	d.saveLock <- struct{}{}
	defer func() { <-d.saveLock }()
	offsets := collect()
	slices.SortFunc(offsets, func(a, b partition.Offset) int {
		return cmp.Or(slices.Compare(a.TopicID[:], b.TopicID[:]), cmp.Compare(a.Partition, b.Partition))
	})
	if err := partition.SaveOffsets(d.fs, d.name(offsetsFile), offsets); err != nil {
		d.ProbeSoon()
		return err
	}
	saved()
	return nil
}
