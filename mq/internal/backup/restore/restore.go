// Package restore reads the backup of a cluster, and writes the data directories of a new one while nothing runs.
//
//	scan.go     the meaning of the frames, and the checks that need the topics
//	znodes.go   the new cluster's identity and placement, as changes of the znodes
//	logs.go     the partitions, with the records that abort open transactions and empty the groups
//	offsets.go  the committed offsets that deleted topics have left behind
//
// What it writes follows from the backup and the Plan alone, so that each machine can restore its own node.
//
// Verify is a restore without directories, so the two refuse the same streams.
//
// The caller's goroutine reads the stream. Each partition has a goroutine that writes its replicas, and several of
// these run at once, since creating and closing a log is mostly waiting for syncs.
//
// A broker must not start on half a restore. So each broker's directory first gets a marker file that blocks the start.
// The restore removes these files last, after it has checked the whole stream and the ensemble has its directories.
package restore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A backup is a stream of frames: a header, the znodes, and then for each partition a Section that describes it and its
// batches. Another header may come at any point, and starts the backup over.

// partitionsAtOnce bounds the partitions that are being written, and with them the buffers.
const partitionsAtOnce = 8

// Plan describes the new cluster.
type Plan struct {
	// Brokers is how many it has. Their ids are 1, 2, …
	Brokers int
	// Name decides its identity, together with the backup's id and Brokers.
	Name string
	// KeepExpired gives all topics but the internal ones an unlimited retention.ms.
	KeepExpired bool
	// Dirs are the directories to write, by broker. They may be those of some brokers only.
	Dirs map[int32]Dir
	// Ensemble is given the znodes as a backup, once the brokers' directories are complete. If it refuses them with
	// backupfile.ErrDamaged, it has written nothing.
	Ensemble func(znodes []byte) error
}

// Dir is where a broker's data directory goes.
type Dir struct {
	FS   vfs.FS
	Path string
}

// restorer writes the contents of a backup to directories. scan calls begin, addZnode, beginPartition and
// writeBatches as it reads the frames.
type restorer struct {
	plan        Plan
	verifyOnly  bool // it writes no logs, and leaves out the data of the znodes
	fail        context.CancelCauseFunc
	defaults    brokercfg.Config
	dirs        map[int32]*logdir.Restoring
	freeBuffers chan []byte // buffers of batches that the writers have finished with

	// These fields are reset by each header in the stream.
	*rewriter   // adapts the znodes, and has the new cluster's id, its directories' ids and the catalog of topics
	znodes      bytes.Buffer
	znodeWriter *backupfile.Writer // to znodes; nil before the first header
	writers     errgroup.Group
	blocks      chan []byte // buffers of batches for the current partition's writer; nil when that is complete

	mu              sync.Mutex
	logEnds         map[replicaID]int64
	staleCandidates map[*Section]staleCandidates // by partition of __consumer_offsets
}

// replicaID names a partition's log at a broker.
type replicaID struct {
	broker int32
	logdir.Key
}

// Run restores a backup. After an error the brokers' directories are gone, or still have their marker files.
func Run(ctx context.Context, r io.Reader, plan Plan) (Info, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	w := &restorer{plan: plan, fail: fail, defaults: brokercfg.Config{}.WithDefaults(), dirs: map[int32]*logdir.Restoring{}}
	w.freeBuffers = make(chan []byte, partitionsAtOnce)
	w.writers.SetLimit(partitionsAtOnce)

	info, err := w.write(ctx, r)
	if err != nil {
		return Info{}, w.discard(err)
	}
	if info.Cluster == "" {
		return Info{}, w.discard(errors.New("it is the backup of an ensemble, not of a cluster: zk.Restore and vivarium zk -restore take it"))
	}

	err = plan.Ensemble(w.znodes.Bytes())
	if errors.Is(err, backupfile.ErrDamaged) {
		return Info{}, w.discard(err)
	}
	if err != nil {
		return Info{}, err // the marker files stay, since some servers may have their directories
	}

	for _, d := range w.dirs {
		err = errors.Join(err, d.Commit())
	}
	return info, err
}

// discard removes the brokers' directories after err, and returns err together with any errors of the removal.
func (w *restorer) discard(err error) error {
	for _, d := range w.dirs {
		err = errors.Join(err, d.Discard())
	}
	return err
}

// Verify is backup.Verify. ensemble is like Plan.Ensemble, but gets the znodes without their data.
func Verify(ctx context.Context, r io.Reader, ensemble func(znodes []byte) error) (Info, error) {
	w := &restorer{plan: Plan{Brokers: 1}, verifyOnly: true}
	info, err := w.write(ctx, r)
	if err != nil {
		return info, err
	}
	return info, ensemble(w.znodes.Bytes())
}

// write writes the brokers' directories, and collects the new cluster's znodes. It leaves the marker files in place.
func (w *restorer) write(ctx context.Context, r io.Reader) (Info, error) {
	flusher := wal.NewFlusher(0)
	defer flusher.Close()
	for id, at := range w.plan.Dirs {
		d, err := logdir.BeginRestore(at.FS, at.Path, flusher)
		if err != nil {
			return Info{}, err
		}
		w.dirs[id] = d
	}

	info, scanErr := scan(ctx, r, w)
	if w.znodeWriter != nil {
		defer w.znodeWriter.Abort()
	}
	writeErr := w.awaitWriters()
	if err := cmp.Or(scanErr, writeErr, context.Cause(ctx)); err != nil {
		return Info{}, err
	}

	// Remove the committed offsets that deleted topics have left behind.
	for s, found := range w.staleCandidates {
		if err := w.deleteStaleOffsets(s, found); err != nil {
			return Info{}, err
		}
	}
	if err := w.finishDirs(); err != nil {
		return Info{}, err
	}

	// Add the znodes that the new cluster needs and the backup lacks.
	if err := w.addMissing(w.emit); err != nil {
		return Info{}, err
	}
	_, err := w.znodeWriter.Close()
	return info, err
}

// finishDirs gives each broker's directory its identity, its high watermarks and the topics' names.
func (w *restorer) finishDirs() error {
	names := map[zklayout.ID]string{}
	for name, t := range w.catalog.Topics {
		names[t.ID] = name
	}
	ends := map[int32][]partition.Offset{}
	for id, end := range w.logEnds {
		ends[id.broker] = append(ends[id.broker], partition.Offset{TopicID: id.Topic, Partition: id.Index, Offset: end})
	}
	for id, d := range w.dirs {
		if err := d.Finish(id, w.directories[id-1], w.cluster, ends[id], names); err != nil {
			return err
		}
	}
	return nil
}

func (w *restorer) endPartition() {
	if w.blocks != nil {
		close(w.blocks)
		w.blocks = nil
	}
}

func (w *restorer) awaitWriters() error {
	w.endPartition()
	return w.writers.Wait()
}

// begin handles a header, and discards everything restored from earlier frames.
func (w *restorer) begin(h *backupfile.Header, c *Catalog) error {
	if w.znodeWriter != nil {
		w.znodeWriter.Abort()
		err := w.awaitWriters()
		for _, d := range w.dirs {
			err = errors.Join(err, d.RemoveLogs())
		}
		if err != nil {
			return err
		}
	}
	w.znodes.Reset()
	w.staleCandidates = map[*Section]staleCandidates{}
	w.logEnds = map[replicaID]int64{}
	w.rewriter = newRewriter(*h, c, &w.plan)
	w.znodeWriter = backupfile.NewWriter(&w.znodes)
	return backupfile.JSON(w.znodeWriter, backupfile.KindHeader, h)
}

// addZnode rewrites and stores a znode that has been added to the catalog.
func (w *restorer) addZnode(z *backupfile.Znode) error { return w.rewrite(z, w.emit) }

func (w *restorer) emit(z *backupfile.Znode) error {
	if w.verifyOnly {
		z.Data = nil
	}
	return w.znodeWriter.Znode(z)
}

// beginPartition starts the writer of the next partition.
func (w *restorer) beginPartition(s *Section) {
	w.endPartition()
	if w.verifyOnly {
		return
	}
	blocks := make(chan []byte, 1)
	w.blocks = blocks
	w.writers.Go(func() error {
		err := w.writePartition(s, blocks)
		if err != nil {
			w.fail(err)
		}
		for range blocks { // the reader must not wait for a writer that has failed
		}
		return err
	})
}

// writeBatches hands a buffer to the current partition's writer. It returns a free buffer for the next frame, or nil.
func (w *restorer) writeBatches(buf []byte) (free []byte) {
	if w.verifyOnly {
		return buf
	}
	w.blocks <- buf
	if !isLargeBuffer(buf) {
		return w.takeFreeBuffer()
	}

	// The buffer has grown for a large frame, this one or an earlier one. To bound memory, the reader waits until it is
	// written. It reuses the buffer while the frames stay large, and drops it after the first small one.
	w.awaitBlocksWritten()
	frameIsLarge := len(buf) > backupfile.LargeBytes
	if frameIsLarge {
		return buf
	}
	return w.takeFreeBuffer()
}

func isLargeBuffer(buf []byte) bool { return cap(buf) > backupfile.LargeBytes }

// awaitBlocksWritten waits until the current partition's writer has finished with all blocks sent so far.
func (w *restorer) awaitBlocksWritten() {
	var emptyBlock []byte
	w.blocks <- emptyBlock // fills the channel's only slot
	w.blocks <- emptyBlock // waits until the writer has come back for the first empty block
}

func (w *restorer) takeFreeBuffer() []byte {
	select {
	case free := <-w.freeBuffers:
		return free
	default:
		return nil
	}
}

// recycle offers a buffer that a writer has finished with to takeFreeBuffer.
func (w *restorer) recycle(buf []byte) {
	if buf == nil || isLargeBuffer(buf) {
		return
	}
	select {
	case w.freeBuffers <- buf:
	default:
	}
}
