package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/migrate"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// snapshotHandle is a snapshot of this server's tree, on its way to a learner
// or to disk. One goroutine reads it; release may come from any, any number of
// times. A nil handle is no snapshot.
type snapshotHandle struct {
	snap    *tree.Snapshot
	members *zab.Membership // as of then; may be nil
	damaged func(error)     // called if the tree is damaged; may be nil
	once    sync.Once
	sent    bool // a link owns the handle; only the loop uses this field
}

// newSnapshot pins this server's tree for a goroutine to read. If the reader finds the tree damaged, the server
// stops, because saving that tree would replace good data.
func (s *Server) newSnapshot(members *zab.Membership) *snapshotHandle {
	return &snapshotHandle{
		snap: s.tree.Load().Snapshot(), members: members,
		damaged: func(err error) { s.inbox.push(event{kind: eventCall, call: func(s *loop) { s.fail(err) }}) },
	}
}

// treeBytes returns the approximate size of a snapshot.
func (s *Server) treeBytes() int { return int(s.tree.Load().Stats().DataBytes) }

// releaseUnsent releases the snapshots that no message carried, and returns hs emptied.
func releaseUnsent(hs []*snapshotHandle) []*snapshotHandle {
	for _, h := range hs {
		if !h.sent {
			h.release()
		}
	}
	return hs[:0]
}

func (h *snapshotHandle) Zxid() zab.Zxid { return zab.Zxid(h.snap.Zxid()) }

// Membership returns the configuration as of the snapshot.
func (h *snapshotHandle) Membership() *zab.Membership { return h.members }

// append appends the next chunk, of about size bytes, and reports whether more follow. An error invalidates all
// earlier chunks.
func (h *snapshotHandle) append(dst []byte, size int) (_ []byte, more bool, err error) {
	dst, more = h.snap.Append(dst, size)
	if err = h.snap.Err(); err != nil {
		err = fmt.Errorf("zk: %w", err)
		if h.damaged != nil {
			h.damaged(err)
		}
	}
	return dst, more, err
}

func (h *snapshotHandle) release() {
	if h != nil {
		h.once.Do(h.snap.Close)
	}
}

// writeTo streams the snapshot and releases it.
func (h *snapshotHandle) writeTo(w io.Writer) error {
	defer h.release()
	var chunk []byte
	for more := true; more; {
		var err error
		if chunk, more, err = h.append(chunk[:0], snapChunkBytes); err != nil {
			return err
		}
		if _, err = w.Write(chunk); err != nil {
			return err
		}
	}
	return nil
}

// installedSnapshot is a leader's snapshot, as the tree that was built of it.
type installedSnapshot struct {
	tree    *tree.Tree
	members *zab.Membership // may be nil
}

func (i *installedSnapshot) Membership() *zab.Membership { return i.members }

func (i *installedSnapshot) Zxid() zab.Zxid { return zab.Zxid(i.tree.Applied()) }

// WriteSnapshot writes the running server's state to w, for Restore, and returns the zxid of that state. It checks
// ctx between writes.
func (s *Server) WriteSnapshot(ctx context.Context, w io.Writer) (zxid int64, err error) {
	h, err := s.takeSnapshot(ctx)
	if err == nil {
		err = h.writeTo(&contextWriter{ctx, w})
	}
	if err != nil {
		return 0, fmt.Errorf("zk: snapshot: %w", err)
	}
	return int64(h.Zxid()), nil
}

// WriteBackup is zk.Server.WriteBackup.
func (s *Server) WriteBackup(ctx context.Context, w io.Writer) error {
	h, err := s.takeSnapshot(ctx)
	if err == nil {
		defer h.release()
		err = migrate.WriteBackup(&contextWriter{ctx, w}, h.snap, time.Now())
	}
	if err != nil {
		return fmt.Errorf("zk: backup: %w", err)
	}
	return nil
}

// takeSnapshot has the loop pin the tree. The caller releases the handle.
func (s *Server) takeSnapshot(ctx context.Context) (*snapshotHandle, error) {
	offer := newSnapshotOffer()
	s.inbox.push(event{kind: eventCall, call: func(s *loop) { offer.take(s) }})
	select {
	case h := <-offer.taken:
		return h, nil
	case <-s.ctx.Done():
		return nil, cmp.Or(s.Err(), ErrServerClosed)
	case <-ctx.Done():
		offer.giveUp()
		return nil, context.Cause(ctx)
	}
}

// snapshotOffer passes a snapshot from the loop to a caller that may give up. If the caller gives up first, the loop
// takes no snapshot.
type snapshotOffer struct {
	taken   chan *snapshotHandle
	decided atomic.Bool
}

func newSnapshotOffer() *snapshotOffer { return &snapshotOffer{taken: make(chan *snapshotHandle, 1)} }

// take makes the snapshot unless the caller has given up. The loop calls it.
func (o *snapshotOffer) take(s *loop) {
	if o.decided.CompareAndSwap(false, true) {
		o.taken <- s.newSnapshot(nil)
	}
}

// giveUp cancels the offer. The caller must not have received from taken.
func (o *snapshotOffer) giveUp() {
	if !o.decided.CompareAndSwap(false, true) {
		(<-o.taken).release() // nobody else lets go of the versions that it pins
	}
}

// contextWriter writes until its context ends.
type contextWriter struct {
	ctx context.Context
	w   io.Writer
}

func (c *contextWriter) Write(p []byte) (int, error) {
	if err := context.Cause(c.ctx); err != nil {
		return 0, err
	}
	return c.w.Write(p)
}

// openStore opens the data directory, and loads its newest snapshot as the tree.
func (s *Server) openStore() (*txnlog.Store, zab.Recovered, error) {
	s.tree.Store(tree.New(s.treeConfig()))
	return txnlog.Open(s.storeConfig())
}

func (s *Server) storeConfig() txnlog.Config {
	cfg := txnlog.Config{
		FS: s.files, Dir: s.cfg.DataDir, LogDir: s.cfg.DataLogDir, ID: zab.ServerID(s.cfg.ID), Logger: slog.New(untilKilled{s.log.Handler(), s.cfg.killed}), Restore: s.restore,
		Check:    func(z zab.Zxid, r io.Reader) error { _, err := s.loadTree(z, r); return err },
		Progress: func() { s.progress.Store(true) },
	}
	if s.cfg.shortHistory {
		cfg.SegmentBytes = shortHistoryBytes
	}
	return cfg
}

func (s *Server) restore(z zab.Zxid, r io.Reader) error {
	t, err := s.loadTree(z, r)
	if err == nil {
		s.tree.Store(t)
	}
	return err
}

func (s *Server) loadTree(z zab.Zxid, r io.Reader) (*tree.Tree, error) {
	loader := tree.NewLoader(s.treeConfig())
	if _, err := io.Copy(loader, r); err != nil {
		return nil, err
	}
	t, err := loader.Finish()
	if err == nil && t.Applied() != int64(z) {
		err = fmt.Errorf("zk: snapshot is at %v", zab.Zxid(t.Applied()))
	}
	return t, err
}
