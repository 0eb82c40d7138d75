package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// Ready waits until the server serves clients, which takes a leader.
func (s *Server) Ready(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(s.ctx, func() { cancel(s.Err()) })
	defer stop()
	err := s.front.serving.wait(ctx)
	if s.Err() != nil {
		err = s.Err()
	}
	if why := s.diskProblem(); err != nil && why != nil && s.Err() == nil {
		err = fmt.Errorf("%w (%v)", err, why)
	}
	if err != nil {
		return fmt.Errorf("zk: server %d, which is %s, does not serve: %w", s.cfg.ID, s.Status().State, err)
	}
	return nil
}

// ReadyUnlessDiskFails is Ready, but returns nil as soon as the server refuses clients because its disk is full or
// failing.
func (s *Server) ReadyUnlessDiskFails(ctx context.Context) error {
	select {
	case <-s.front.serving.channel():
	case <-s.front.steppedAside.channel():
		if state, _ := s.disk.condition.State(); state != diskhealth.Stalled { // a stall may only mean a busy machine
			return nil
		}
	case <-s.ctx.Done():
	case <-ctx.Done():
	}
	return s.Ready(ctx)
}

// Repairing reports whether the server has given up damaged files, and has no verified copy of the znodes yet.
func (s *Server) Repairing() bool { return s.repairing.Load() }

// ErrNotServing is wrapped by Health's error while a running server cannot serve all requests.
var ErrNotServing = errors.New("zk: not serving")

// Health returns nil while the server serves clients fully. Otherwise it returns Err's error, or an ErrNotServing if
// there is no leader, the server is read-only or under repair, its disk completes no write, or a listener has failed.
// It does not block, so it suits a host program's health check.
func (s *Server) Health() error {
	if err := s.Err(); err != nil {
		return fmt.Errorf("zk: server %d has stopped: %w", s.cfg.ID, err)
	}
	st := s.Status()
	problem := cmp.Or(s.diskProblem(), s.Listeners.Fault())
	if st.Serving && problem == nil {
		return nil
	}
	err := fmt.Errorf("%w: server %d is %s", ErrNotServing, st.ID, st.State)
	if problem != nil {
		err = fmt.Errorf("%w, and %w", err, problem)
	}
	if why := s.noLeaderReason.Load(); why != nil {
		err = fmt.Errorf("%w: %s; see %s", err, *why, servercfg.NoLeaderPage)
	}
	return err
}

// diskProblem says what is wrong with the server's disk or files, if anything.
func (s *Server) diskProblem() error {
	if _, err := s.disk.condition.State(); err != nil {
		return err
	}
	if s.repairing.Load() {
		return errors.New("it is under repair")
	}
	if s.disk.reserves.Exhausted() {
		return errors.New("its disk is full, and it has space only for deletions")
	}
	return nil
}
