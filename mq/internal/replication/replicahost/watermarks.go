package replicahost

import (
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// A saved high watermark may be too low, which costs a follower or a new leader a moment. It must never be too high: a
// start takes one beyond the log's end as evidence that records are lost.
//
// For each replica, core.Checkpoint is the value to save now, and savedWatermarkMax the highest that the file may hold.

// watermarkFiles keeps each data directory's file of high watermarks up to date.
type watermarkFiles struct {
	env
	replicas  *registry
	forgotten *forgottenTopics
	dirty     atomic.Bool // a high watermark has changed since the files were written
}

func (w *watermarkFiles) saveIfDirty() {
	if w.dirty.Swap(false) {
		w.saveAll()
	}
}

// saveAll writes the high watermarks of all data directories.
func (w *watermarkFiles) saveAll() {
	if err := w.dirs.Each(w.save); err != nil {
		w.log.Warn("saving high watermarks failed", "err", err)
	}
}

// lowerWatermark saves the high watermarks if the replica's may be too high on disk: its log is about to be truncated,
// or it begins to lead although it has lost records. The log is locked.
func (p *Replica) lowerWatermark() error {
	p.mu.Lock()
	tooHigh := p.mu.savedWatermarkMax > p.mu.core.Checkpoint()
	p.mu.Unlock()
	if !tooHigh {
		return nil
	}
	return p.shared.watermarks.save(p.dir.Load())
}

// save writes the high watermarks of one data directory. Until the write has succeeded, the file may hold a replica's
// old value or its new one. So savedWatermarkMax is raised before the write, and lowered only after it.
func (w *watermarkFiles) save(d *logdir.Dir) error {
	defer w.saveTopicNames(d) // a separate file, which is refreshed on the same occasions
	written := map[*Replica]int64{}
	beforeWrite := func() []partition.Offset {
		var offsets []partition.Offset
		for _, p := range w.replicas.all() {
			if p.dir.Load() != d {
				continue
			}
			p.mu.Lock()
			written[p] = p.mu.core.Checkpoint()
			p.mu.savedWatermarkMax = max(p.mu.savedWatermarkMax, written[p])
			p.mu.Unlock()
			offsets = append(offsets, partition.Offset{TopicID: p.key.Topic, Partition: p.key.Index, Offset: written[p]})
		}
		return slices.Concat(offsets, w.replicas.watermarksOfUnopenable(d), w.watermarksOfForgotten(d))
	}
	afterWrite := func() {
		for p, hw := range written {
			p.mu.Lock()
			p.mu.savedWatermarkMax = hw
			p.mu.Unlock()
		}
	}
	return d.SaveWatermarks(beforeWrite, afterWrite)
}

// watermarksOfForgotten returns the saved high watermarks of the partitions that ZooKeeper has lost (forgotten.go).
// They are kept because only they tell how many partitions such a topic has.
func (w *watermarkFiles) watermarksOfForgotten(d *logdir.Dir) (offsets []partition.Offset) {
	for _, f := range w.forgotten.current() {
		for i := f.Known; i < f.Partitions; i++ { // ZooKeeper still has the first f.Known partitions
			key := logdir.Key{Topic: f.ID, Index: int32(i)}
			if w.replicas.byKey(key) == nil {
				offsets = append(offsets, partition.Offset{TopicID: f.ID, Partition: key.Index, Offset: d.SavedWatermark(key)})
			}
		}
	}
	return offsets
}

// saveTopicNames writes the names of the topics that have replicas here into a data directory.
//
// Directories are named by topic id, so a topic that ZooKeeper loses can get its name back only from there.
func (w *watermarkFiles) saveTopicNames(d *logdir.Dir) {
	if d.InMemory() {
		return
	}
	names := map[zklayout.ID]string{}
	for _, f := range w.forgotten.current() {
		names[f.ID] = f.Name
	}
	for name, t := range w.view.Image().Topics.All() {
		if slices.ContainsFunc(t.Partitions, func(mp metadata.Partition) bool { return slices.Contains(mp.Replicas, w.self) }) {
			names[t.ID] = name
		}
	}
	d.SaveTopicNames(names)
}
