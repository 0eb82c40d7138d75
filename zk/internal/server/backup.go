package server

import (
	"cmp"
	"context"
	"fmt"
	"io"

	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
)

// WriteSnapshot writes the running server's state to w, for Restore, and returns the zxid of that state. It checks
// ctx between writes.
func (s *Server) WriteSnapshot(ctx context.Context, w io.Writer) (zxid int64, err error) {
	h, err := s.takeSnapshot(ctx)
	if err != nil {
		return 0, fmt.Errorf("zk: snapshot: %w", err)
	}
	if err := h.Stream(&contextWriter{ctx, w}); err != nil {
		return 0, fmt.Errorf("zk: snapshot: %w", err)
	}
	return int64(h.Zxid()), nil
}

// WriteBackup is WriteSnapshot in the format of backups, which leaves out sessions and ephemerals.
func (s *Server) WriteBackup(ctx context.Context, w io.Writer) error {
	h, err := s.takeSnapshot(ctx)
	if err != nil {
		return fmt.Errorf("zk: backup: %w", err)
	}
	defer h.Release()
	if err := h.WriteBackup(&contextWriter{ctx, w}); err != nil {
		return fmt.Errorf("zk: backup: %w", err)
	}
	return nil
}

// takeSnapshot has the loop pin the tree. The caller releases the handle.
func (s *Server) takeSnapshot(ctx context.Context) (*snapshot.Handle, error) {
	offer := snapshot.NewOffer()
	s.inbox.push(event{kind: eventCall, call: func(s *loop) {
		offer.Fulfil(func() *snapshot.Handle { return s.snapshots.pin(nil) })
	}})
	select {
	case h := <-offer.Taken:
		return h, nil
	case <-s.ctx.Done():
		return nil, cmp.Or(s.Err(), ErrServerClosed)
	case <-ctx.Done():
		offer.Cancel()
		return nil, context.Cause(ctx)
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
