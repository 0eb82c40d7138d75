package server

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
	"github.com/vivarium-go/vivarium/zk/internal/space"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A disk can stall, fail or fill up, and the server must acknowledge nothing that is not durable.
//
// One goroutine performs the protocol's writes in order (run), and repeats a write that has failed (retryWrite). Only
// then does it send the messages that depend on the write, and tell the loop (finishWrite).

// diskWriter holds the server's store, performs the writes to it, and knows the disk's condition.
type diskWriter struct {
	*env
	peers *peer.Transport // takes the messages that wait for a write

	store atomic.Pointer[txnlog.Store] // nil until the directory could be opened; a repair replaces it
	queue chan diskWrite               // has space for one write and one task

	condition diskhealth.Condition
	watchdog  *diskhealth.Watchdog // watches the I/O that the loop performs itself
	progress  atomic.Bool          // a long write has advanced since the last tick

	space       diskhealth.Space // measures the free space
	reserves    *space.Keeper    // holds disk space in reserve
	spaceLedger space.Ledger     // decides for a leader which writes still fit
}

// ErrKilled is the error of a write after a test has killed the server.
var ErrKilled = errors.New("zk: the server was killed")

// writeBackoff is the pause before a failed write is repeated.
var writeBackoff = retry.Backoff{First: 20 * time.Millisecond, Max: time.Second}

// diskWrite is a job for the disk goroutine. It is either a write with the messages to send once that is durable, or a
// task that needs the store to itself.
type diskWrite struct {
	write     *zab.Write
	afterSync []zab.Message
	tailSaved bool // an earlier attempt has set aside what the write removes
	task      func()
}

// run is the goroutine that makes writes durable, one at a time, in the order in which the protocol wants them.
// It ends when its channel is closed.
func (d *diskWriter) run() {
	for w := range d.queue {
		if w.task != nil {
			w.task()
			continue
		}
		began := time.Now()
		err := d.retryWrite(func() error { return d.persist(&w) })
		e := d.finishWrite(&w, time.Since(began), err)
		const smallBatch, noPeerFirst = true, 0
		d.peers.Flush(smallBatch, noPeerFirst) // sends the messages that finishWrite has queued
		d.inbox.push(e)
	}
}

// retryWrite repeats write until it succeeds or fails for good. So to the protocol, a full or failing disk looks like a
// stalled one.
func (d *diskWriter) retryWrite(write func() error) error {
	for failures := 1; ; failures++ {
		err := write()
		if err == nil || !d.mayRetry(err) {
			d.clearFailure() // the retries are over; the caller reports a permanent error
			return err
		}
		d.noteFailure(err)
		if retry.Sleep(d.ctx, writeBackoff.Delay(failures)) != nil {
			return err
		}
	}
}

// mayRetry reports whether a failed write may succeed later.
func (d *diskWriter) mayRetry(err error) bool {
	return d.ctx.Err() == nil && !d.cfg.IsKilled() && !txnlog.IsDamage(err) &&
		!errors.Is(err, tree.ErrDamaged) && !errors.Is(err, wal.ErrKeyOrder) && !errors.Is(err, wal.ErrTooLarge)
}

// noteFailure records that a write has failed and will be repeated. It logs the first failure.
func (d *diskWriter) noteFailure(err error) {
	if changed := d.condition.SetFailure(err); changed {
		_, why := d.condition.State()
		d.diskLog.Error("the server acknowledges nothing until it can write again, and keeps trying", "why", why, "directory", d.cfg.DataDir,
			"cure", diskCure)
	}
}

// clearFailure undoes noteFailure.
func (d *diskWriter) clearFailure() {
	if changed := d.condition.SetFailure(nil); changed && d.ctx.Err() == nil {
		d.log.Info("the server can write again")
	}
}

// finishWrite ends a write: it queues the messages that waited for it, and returns the loop's event.
func (d *diskWriter) finishWrite(w *diskWrite, took time.Duration, err error) event {
	d.stats.CountWrite(w.write, took)
	if err == nil && d.cfg.IsKilled() {
		err = ErrKilled // a test's kill copies the disk, and the copy may lack this write
	}
	if err != nil {
		return event{kind: eventPersisted, write: w.write.ID, err: fmt.Errorf("zk: write %v: %w", w.write.Kind, err)}
	}

	for i := range w.afterSync { // such as the acks for this write
		if l := d.peers.Link(w.afterSync[i].To); l != nil {
			l.SendZab(&w.afterSync[i])
		}
	}
	return event{kind: eventPersisted, write: w.write.ID}
}

// persist makes one attempt at a write.
func (d *diskWriter) persist(job *diskWrite) error {
	w := job.write
	store := d.store.Load()
	switch w.Kind {
	case zab.WriteEntries:
		return store.Append(w.Entries)
	case zab.WriteAcceptedEpoch, zab.WriteCurrentEpoch:
		return store.SetEpochs(w.Epochs)
	}

	// A truncation and a snapshot both remove the end of the log, which is saved first; see disk_tail.go.
	if !job.tailSaved {
		if err := d.saveTail(txnlog.Tail{After: w.Truncate, Gaps: gapsOf(w.Snapshot), Committed: w.Committed}); err != nil {
			return err
		}
		job.tailSaved = true
	}
	if w.Kind == zab.WriteTruncate {
		return store.Truncate(w.Truncate)
	}
	snap := snapshot.Take(w.Snapshot.(*snapshot.Received).Tree, nil, nil)
	defer snap.Release() // in case writing never began
	return store.InstallSnapshot(w.Truncate, snap.Zxid(), snap.Stream)
}

// openStore opens the data directory, and loads its newest snapshot as the tree.
func (d *diskWriter) openStore() (*txnlog.Store, zab.Recovered, error) {
	d.tree.Store(tree.New(d.cfg.TreeConfig()))
	return txnlog.Open(d.storeConfig())
}

func (d *diskWriter) storeConfig() txnlog.Config {
	cfg := datadir.StoreConfig(&d.cfg, d.tree.Store)
	cfg.FS = d.reserves.FS()
	cfg.Logger = d.diskLog
	cfg.Progress = func() { d.progress.Store(true) }
	return cfg
}
