package logdir

import (
	"bytes"
	"errors"
	"io/fs"

	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// scrubFile holds the position of the scrub, which reads all logs in the background to find damage. The file exists
// while a pass is under way, and has the format of the high watermarks.
const scrubFile = "scrub"

const mendedMessage = "a damaged file of a data directory is rewritten"

// ScrubPosition returns the replica and the offset that an unfinished scrub pass had reached. It returns false if none
// is known.
func (d *Dir) ScrubPosition() (key Key, offset int64, ok bool) {
	saved, _ := partition.LoadOffsets(d.fs, d.name(scrubFile)) // without the file, the pass begins anew
	if len(saved) != 1 {
		return Key{}, 0, false
	}
	return Key{Topic: saved[0].TopicID, Index: saved[0].Partition}, saved[0].Offset, true
}

// SaveScrubPosition records how far the scrub pass has come.
func (d *Dir) SaveScrubPosition(key Key, offset int64) error {
	return partition.SaveOffsets(d.fs, d.name(scrubFile), []partition.Offset{{TopicID: key.Topic, Partition: key.Index, Offset: offset}})
}

// EndScrub records that no pass is under way.
func (d *Dir) EndScrub() error {
	return ignoreNotExist(d.fs.Remove(d.name(scrubFile)))
}

// MendFiles checks the data directory's own small files. The broker has their contents in memory, so it can simply
// write a damaged one anew. They hold:
//
//   - the directory's identity (CheckIdentity);
//   - the topics that acknowledge records before they are synced (mendRelaxed);
//   - the partitions that are moving between directories (mendStages);
//   - the high watermarks (offsetsFile). Only the caller knows those, and must save them if saveWatermarks is true.
func (d *Dir) MendFiles() (saveWatermarks bool, err error) {
	if err := d.CheckIdentity(); err != nil {
		return false, err
	}
	_, damage := partition.LoadOffsets(d.fs, d.name(offsetsFile))
	saveWatermarks = partition.IsDamage(damage)
	if saveWatermarks {
		d.log.Warn(mendedMessage, "file", d.name(offsetsFile), "err", damage)
	}
	return saveWatermarks, errors.Join(d.mendRelaxed(), d.mendStages())
}

// mendFile writes want to the file named base, unless the file holds that already. empty is the encoding of a file
// without entries. A missing file counts as holding that, so it is not created just to list nothing.
func (d *Dir) mendFile(base string, want, empty []byte) error {
	has, err := vfs.ReadFile(d.fs, d.name(base), stagesBytesMax)
	if errors.Is(err, fs.ErrNotExist) {
		has, err = empty, nil
	}
	if err == nil && bytes.Equal(has, want) {
		return nil
	}
	if err != nil && !partition.IsDamage(err) {
		return err
	}
	d.log.Warn(mendedMessage, "file", d.name(base))
	return vfs.WriteFile(d.fs, d.name(base), want)
}
