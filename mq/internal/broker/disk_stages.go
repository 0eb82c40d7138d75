package broker

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// stagesFile names the partitions of a data directory whose files are not the replica, because of a move between directories.
const (
	stagesFile     = "moves"
	stagesBytesMax = 64 << 20
)

// stage is what a partition's files in one data directory are. A move has these steps, each durable before the next:
//
//	source    target
//	current   future    the copy grows
//	current   ready     it is complete, and appends wait
//	obsolete  ready     from here on a start takes the target
//	obsolete  current   appends go on, and the source is deleted
type stage string

const (
	stageCurrent  stage = ""
	stageFuture   stage = "future"
	stageReady    stage = "ready"
	stageObsolete stage = "obsolete"
)

type stages struct {
	turn chan struct{}                          // held while they change
	all  atomic.Pointer[map[partitionKey]stage] // replaced with each change
	// ready are the copies that were so at the start.
	ready []partitionKey
}

type stageJSON struct {
	Topic     layout.ID `json:"topic"`
	Partition int32     `json:"partition"`
	Stage     stage     `json:"stage"`
}

// loadStages reads the file, and takes what it names out of what was found.
func (d *brokerDisk) loadStages() error {
	all := map[partitionKey]stage{}
	d.stages.all.Store(&all)
	d.stages.turn = make(chan struct{}, 1)
	data, err := vfs.ReadFile(d.fs, d.name(stagesFile), stagesBytesMax)
	var entries []stageJSON
	if err == nil {
		err = json.Unmarshal(data, &entries)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: %w", stagesFile, err)
	}
	for _, e := range entries {
		key := partitionKey{e.Topic, e.Partition}
		if e.Stage != stageFuture && e.Stage != stageReady && e.Stage != stageObsolete {
			return fmt.Errorf("%s: the stage %q is not known", stagesFile, e.Stage)
		}
		if all[key] = e.Stage; e.Stage == stageReady && d.found[key] {
			d.stages.ready = append(d.stages.ready, key)
		}
		delete(d.found, key)
		delete(d.watermarks, key)
	}
	return nil
}

func (d *brokerDisk) staged() map[partitionKey]stage { return *d.stages.all.Load() }

// adopted reports whether the start has taken a ready copy for the replica, which is not open yet.
func (d *brokerDisk) adopted(key partitionKey) bool {
	return d.staged()[key] == stageReady && d.found[key]
}

// setStage changes a stage durably. After an error the file may say either.
func (d *brokerDisk) setStage(key partitionKey, s stage) error {
	d.stages.turn <- struct{}{}
	defer func() { <-d.stages.turn }()
	return d.writeStage(key, s)
}

func (d *brokerDisk) writeStage(key partitionKey, s stage) error {
	next, entries := maps.Clone(d.staged()), []stageJSON{}
	if next[key] = s; s == stageCurrent {
		delete(next, key)
	}
	for key, s := range next {
		entries = append(entries, stageJSON{key.topic, key.index, s})
	}
	data, err := json.Marshal(entries)
	if err == nil {
		err = vfs.WriteFile(d.fs, d.name(stagesFile), data)
	}
	if err != nil {
		d.doubt()
		return err
	}
	d.stages.all.Store(&next)
	return nil
}

// unstage ends a partition's stage. Its files are deleted, unless they were adopted.
func (d *brokerDisk) unstage(key partitionKey) error {
	if d.staged()[key] == stageCurrent {
		return nil
	}
	d.stages.turn <- struct{}{}
	defer func() { <-d.stages.turn }()
	if d.staged()[key] != stageCurrent && !d.adopted(key) {
		if err := d.removeCopy(key); err != nil {
			return err
		}
	}
	return d.writeStage(key, stageCurrent)
}

// removeCopy deletes a partition's files, if there are any.
func (d *brokerDisk) removeCopy(key partitionKey) error {
	if err := partition.Remove(d.fs, d.partitionDir(key)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
