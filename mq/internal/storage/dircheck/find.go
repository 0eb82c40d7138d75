package dircheck

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// The repair of a stopped broker first lists its partitions. A partition has a directory of its own, or is packed into
// the journal that small partitions share, or has lost its files and is known only by its saved high watermark.
//
// The findings go into the repair's report: Damage is what it mends, Lost what that costs, and Left what it leaves to
// the operator.

// findPartitions returns the partitions on the disk, those in the journal, and those that are missing.
func (r *repair) findPartitions() (map[logdir.Key]partition.SalvageConfig, error) {
	found := map[logdir.Key]partition.SalvageConfig{}
	quarantined := map[logdir.Key]bool{} // the broker has moved their damaged files away, and is copying them anew
	topics, err := r.disk.ReadDir(r.path(topicsDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, topic := range topics {
		if !isTopicID(topic) {
			continue
		}
		if err := r.findOnDisk(topic, found, quarantined); err != nil {
			return nil, err
		}
	}
	if slices.Contains(topics, packfs.JournalDir) {
		if err := r.findInJournal(found); err != nil {
			return nil, err
		}
	}

	// A partition with a high watermark has had records. Without files it counts as lost, unless a move to another
	// data directory may explain that. If the journal has gaps, it counts as lost even then.
	journalHasGaps := r.journal != nil && r.journal.Incomplete
	if !r.partitionsMayHaveMoved || journalHasGaps {
		for key, watermark := range r.watermarks {
			if _, hasFiles := found[key]; !hasFiles && watermark > 0 && !quarantined[key] {
				found[key] = partition.SalvageConfig{FS: r.disk, MayLackTail: !r.endedCleanly}
			}
		}
	}
	if journalHasGaps && !r.endedCleanly {
		r.Lost = append(r.Lost, "partitions that got their first records within seconds of the broker's exit may be lost without a trace")
	}
	return found, nil
}

// findOnDisk adds the partitions in a topic's directory to found and quarantined. It reports the files that the running
// broker's own repairs have left there.
func (r *repair) findOnDisk(topic string, found map[logdir.Key]partition.SalvageConfig, quarantined map[logdir.Key]bool) error {
	names, err := r.disk.ReadDir(r.path(topicsDir, topic))
	if err != nil {
		return err
	}
	for _, name := range litter.Without(names) {
		dir := r.path(topicsDir, topic, name)
		index, isQuarantine := strings.CutSuffix(name, ".damaged")
		key, ok := parsePartitionName(path.Join(topic, index))
		switch {
		case ok && isQuarantine:
			quarantined[key] = true
			r.Left = append(r.Left, fmt.Sprintf("%s: %s has the damaged files of an unfinished repair, and may have records that the replica lacks; "+
				"the broker resumes the repair: start it, and delete nothing", r.label(key), dir))
		case logdir.IsKept(name):
			r.Left = append(r.Left, dir+" was kept by a repair, and may be the last copy of some records; move it away once you have read it")
		case ok && isPartition(r.disk, dir):
			found[key] = partition.SalvageConfig{FS: r.disk}
		}
	}
	return nil
}

// findInJournal reads what is intact of the journal that small partitions share, and adds those partitions to found.
func (r *repair) findInJournal(found map[logdir.Key]partition.SalvageConfig) (err error) {
	r.journal, err = packfs.Salvage(packfs.Config{Disk: r.disk, Root: r.path(topicsDir), MarkerFile: partition.MarkerFile})
	if err != nil {
		return err
	}
	r.Damage = append(r.Damage, r.journal.Damage...)
	for _, d := range r.journal.Dirs {
		if key, ok := parsePartitionName(d.Name); ok && isPartition(r.journal.Files, r.path(topicsDir, d.Name)) {
			found[key] = partition.SalvageConfig{FS: r.journal.Files, MayLackWrites: d.MayLackWrites, MayLackTail: d.MayLackTail && !r.endedCleanly}
		}
	}
	return nil
}
