package logdir

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// While a replica moves between two data directories, both have files of its partition, but only one set of files is
// the replica. Each directory's stagesFile lists the partitions whose files there are not.
const (
	stagesFile     = "moves"
	stagesBytesMax = 64 << 20
)

// Stage is the role of a partition's files in one data directory. Invariant: at most one directory has them as current.
// A move has these steps, each durable before the next:
//
//	source    target
//	current   future    the copy grows
//	current   ready     it is complete, and appends wait
//	obsolete  ready     from here on a restarted broker uses the target
//	obsolete  current   appends go on, and the source is deleted
type Stage string

// The stages.
const (
	StageCurrent  Stage = ""
	StageFuture   Stage = "future"
	StageReady    Stage = "ready"
	StageObsolete Stage = "obsolete"
)

// stages is the content of a directory's stagesFile. A partition that it does not list is in StageCurrent.
type stages struct {
	lock chan struct{}                 // held while they change
	all  atomic.Pointer[map[Key]Stage] // replaced with each change
	// ready are the copies that were in StageReady at the start. If the source of such a copy is gone,
	// Scan.adoptReady takes the copy as the replica.
	ready []Key
	// fileDamaged says that the start found the file damaged.
	fileDamaged bool
}

type stageJSON struct {
	Topic     zklayout.ID `json:"topic"`
	Partition int32       `json:"partition"`
	Stage     Stage       `json:"stage"`
}

// loadStages reads the file when the broker starts. The partitions that it lists are not replicas, so it removes them
// from d.foundAtOpen, the replicas whose files are in this directory.
func (d *Dir) loadStages() error {
	all := map[Key]Stage{}
	d.stages.all.Store(&all)
	d.stages.lock = make(chan struct{}, 1)
	entries, err := readStages(d.fs, d.name(stagesFile))
	d.stages.fileDamaged = partition.IsDamage(err)
	if d.stages.fileDamaged {
		d.log.Warn("the list of moves is damaged: the other data directories decide which copies are valid", "file", d.name(stagesFile), "err", err)
	} else if err != nil {
		return fmt.Errorf("%s: %w", stagesFile, err)
	}

	for _, e := range entries {
		key := Key{Topic: e.Topic, Index: e.Partition}
		all[key] = e.Stage
		if e.Stage == StageReady && d.foundAtOpen[key] {
			d.stages.ready = append(d.stages.ready, key)
		}
		delete(d.foundAtOpen, key)
		delete(d.watermarks, key)
	}
	return nil
}

// readStages reads a stagesFile. A missing file has no entries.
func readStages(disk vfs.FS, name string) ([]stageJSON, error) {
	data, err := vfs.ReadFile(disk, name, stagesBytesMax)
	if err != nil {
		return nil, ignoreNotExist(err)
	}
	return decodeStages(data)
}

func decodeStages(data []byte) (entries []stageJSON, err error) {
	if err := json.Unmarshal(data, &entries); err != nil {
		return nil, fmt.Errorf("%w: %v", partition.ErrCorrupt, err)
	}
	for _, e := range entries {
		knownStage := e.Stage == StageFuture || e.Stage == StageReady || e.Stage == StageObsolete
		if e.Topic.IsZero() || !knownStage {
			return nil, fmt.Errorf("%w: the stage %q of topic %s", partition.ErrCorrupt, e.Stage, e.Topic)
		}
	}
	return entries, nil
}

func encodeStages(all map[Key]Stage) []byte {
	entries := []stageJSON{}
	for _, key := range slices.SortedFunc(maps.Keys(all), Key.Compare) {
		entries = append(entries, stageJSON{key.Topic, key.Index, all[key]})
	}
	data, _ := json.Marshal(entries) // these types always encode
	return data
}

// mendStages writes the file anew if it differs from the stages in memory.
func (d *Dir) mendStages() error {
	d.stages.lock <- struct{}{}
	defer func() { <-d.stages.lock }()
	empty := encodeStages(nil) // a missing file counts as holding this
	return d.mendFile(stagesFile, encodeStages(d.Staged()), empty)
}

// Staged returns the partitions that are not in StageCurrent. The caller must not change the map.
func (d *Dir) Staged() map[Key]Stage { return *d.stages.all.Load() }

// adopted reports whether the starting broker has finished an interrupted move by taking this ready copy as the
// replica, and so has put it back into d.foundAtOpen. The replica is not open yet.
func (d *Dir) adopted(key Key) bool {
	return d.Staged()[key] == StageReady && d.foundAtOpen[key]
}

// SetStage changes a stage durably. After an error the file may have the old stage or the new one.
func (d *Dir) SetStage(key Key, s Stage) error {
	d.stages.lock <- struct{}{}
	defer func() { <-d.stages.lock }()
	return d.setStageLocked(key, s)
}

func (d *Dir) setStageLocked(key Key, s Stage) error {
	next := maps.Clone(d.Staged())
	next[key] = s
	if s == StageCurrent {
		delete(next, key)
	}
	if err := vfs.WriteFile(d.fs, d.name(stagesFile), encodeStages(next)); err != nil {
		d.ProbeSoon() // a test write shows whether the whole directory has failed
		return err
	}
	d.stages.all.Store(&next)
	return nil
}

// Unstage removes a partition from the list of moves. It first deletes the partition's files here, unless the start
// has adopted them as the replica.
func (d *Dir) Unstage(key Key) error {
	if d.Staged()[key] == StageCurrent {
		return nil
	}
	d.stages.lock <- struct{}{}
	defer func() { <-d.stages.lock }()
	stillStaged := d.Staged()[key] != StageCurrent // it may have changed before the lock was free
	if stillStaged && !d.adopted(key) {
		if err := d.RemovePartition(key); err != nil {
			return err
		}
	}
	return d.setStageLocked(key, StageCurrent)
}
