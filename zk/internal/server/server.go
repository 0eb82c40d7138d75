package server

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/abspath"
	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/zk/internal/digest"
	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/listen"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/reaper"
	"github.com/vivarium-go/vivarium/zk/internal/report"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
	"github.com/vivarium-go/vivarium/zk/internal/space"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// This file builds, starts and stops a server. A Server has what all goroutines share. A loop is a Server plus the
// state of the one goroutine that runs Zab.

// Start recovers a server from its data directory and starts it. It returns as soon as the server listens for peers and
// clients; Ready waits for a leader. The context bounds only the start.
func Start(ctx context.Context, cfg servercfg.Config) (*Server, error) {
	cfg, err := cfg.WithDefaults()
	if err != nil {
		return nil, err
	}
	if err := abspath.CheckExpanded(cfg.DataDir, cfg.DataLogDir); err != nil {
		return nil, fmt.Errorf("zk: %w", err)
	}
	if err := checkOpenDirs(&cfg); err != nil {
		return nil, err
	}

	s := newServer(cfg)
	diskErr := s.recover()
	if diskErr != nil && !isTransient(diskErr) {
		s.stopLog()
		_ = s.disk.reserves.Close()
		return nil, diskErr
	}
	if diskErr != nil { // the disk is full or failing: refuse clients until startLate succeeds
		s.members.Begin(new(s.initialMembership(&zab.Recovered{})))
		s.disk.noteFailure(diskErr)
		s.front.steppedAside.set(true)
	}

	if err := s.Listeners.Open(ctx); err != nil {
		s.stopLog()
		return nil, errors.Join(err, s.release())
	}
	s.Listeners.AcceptClients()
	if cfg.SASLPassword != nil {
		s.goroutines.Go(s.front.watchPasswords)
	}
	if diskErr != nil {
		s.goroutines.Go(s.startLate)
	} else {
		s.start()
	}
	return s.Server, nil
}

// newServer builds a server's parts and connects them. It starts no goroutine.
func newServer(cfg servercfg.Config) *loop {
	log, stopLog := loglimit.Wrap(cfg.Logger.With("server", cfg.ID))
	ctx, stop := context.WithCancelCause(context.Background())
	s := &loop{Server: &Server{
		env:  newEnv(ctx, cfg, log),
		tick: cfg.TimerTick(),
		// A test may attach simulated wall clocks to its in-memory network.
		wallClock: clock.New(memnet.Attached[clock.Machines](cfg.Peers)[cfg.ID], log),
		stop:      stop,
		stopLog:   stopLog,
		done:      make(chan struct{}),
	}}
	s.end = s.Close // called when the server fails
	s.status.Store(&stats.ServerStatus{ID: cfg.ID, State: "looking"})
	if len(cfg.Servers) > 1 {
		s.stats.Lookings.Store(1) // counts the election with which it starts
	}

	s.front = newFrontend(s.env) // the part that faces clients
	s.front.attachTestHooks(s.expireNow)
	s.disk = &diskWriter{
		env:      s.env,
		queue:    make(chan diskWrite, 2), // one write of Zab, and one other task
		watchdog: diskhealth.NewWatchdog(stallLimit, s.onLoopStuck),
		reserves: space.Open(cfg.FS, cfg.DataDir, cfg.DataLogDir, func() int64 { return snapshot.EstimateBytes(s.tree.Load()) }),
	}
	s.peers = peer.NewTransport(ctx, peer.Host{
		Config: &s.cfg, Log: log, Members: s.members, Clock: s.wallClock, Ledger: &s.disk.spaceLedger, Pace: s.pace,
		Deliver: s.inbox.pushFromPeers, Go: s.goroutines.Go, DiskBudget: s.disk.reserves.Budget, Serving: s.front.serving.isSet,
	})
	s.disk.peers = s.peers
	s.Listeners = listen.New(ctx, &s.cfg, log, s.members, listen.Acceptors{
		Clients: s.front.acceptClients, Peers: s.peers.Accept, Go: s.goroutines.Go,
	})
	s.front.reports = report.New(s.Server, &s.cfg, log)
	s.initLoop()
	return s
}

// initLoop builds the parts that only the loop uses.
func (s *loop) initLoop() {
	s.rand = rand.New(rand.NewPCG(binary.BigEndian.Uint64(identity.RandomBytes(8)), binary.BigEndian.Uint64(identity.RandomBytes(8))))
	s.requests = make(map[uint64]*submission)
	s.lastRequestSeq = s.rand.Uint64() >> 1 // entries of an earlier run may still be applied, and must match no new request

	s.digests = digest.New(digest.Host{
		ID:           zab.ServerID(s.cfg.ID),
		Log:          s.log,
		Started:      s.started,
		Timeout:      2 * s.cfg.TickTime * time.Duration(s.cfg.SyncLimit),
		Mismatches:   &s.stats.DigestMismatches,
		Voters:       func() digest.Voters { return s.zab },
		Leads:        func() bool { return s.lead != nil },
		Send:         s.peers.SendWork,
		SendSnapshot: s.sendSnapshot,
		Fail:         s.fail,
	})
	s.reaper = reaper.New(reaper.Host{
		Config: &s.cfg,
		Tree:   s.tree.Load,
		// The earlier date, so that a clock that is ahead expires no TTL node early.
		Date:    func() int64 { return min(s.leaderTime(), s.wallClock.Earliest()) },
		Propose: s.proposeInternal,
		Go:      s.goroutines.Go,
		Log:     s.log,
	})
	s.leases = renewer{front: s.front, hasLeader: s.hasLeader, submit: s.submitTouch} // keeps the clients' sessions alive
	s.snapshots = snapshotter{env: s.env, disk: s.disk, digests: s.digests, fail: s.fail}
	s.spaceGuard = spaceGuard{env: s.env, disk: s.disk, connected: func(id zab.ServerID) bool { return s.peers.Link(id).IsConnected() }}
}

// start starts every goroutine that lasts as long as the server.
func (s *loop) start() {
	s.disk.reserves.Begin() // keeps space back for the time when the disk is full
	for _, spec := range s.cfg.Servers {
		authoritative := !s.cfg.Relocate // with Relocate, the addresses that recoverRelocation has chosen prevail
		s.peers.Connect(spec, authoritative)
	}
	s.Listeners.AcceptPeers() // before the loop, which may move the listeners
	s.goroutines.Go(s.scrub)  // keeps reading the server's files, to find damage
	s.goroutines.Go(s.disk.run)
	s.goroutines.Go(func() {
		defer close(s.disk.queue)
		s.run()
	})
}

// Shutdown stops accepting clients, waits until the replies to pending requests are sent or ctx ends, and closes the
// server. Concurrent calls run one after the other.
func (s *Server) Shutdown(ctx context.Context) error {
	s.Quiesce(ctx)
	return s.Close()
}

// Quiesce is Shutdown without the final Close: the server still serves its peers.
func (s *Server) Quiesce(ctx context.Context) {
	s.Listeners.CloseClients()
	state, _ := s.disk.condition.State()
	refusesClients := s.front.steppedAside.isSet() // because of its disk
	if refusesClients || state == diskhealth.Full || state == diskhealth.Failing {
		return // pending requests cannot complete
	}
	s.shutdown.Lock()
	defer s.shutdown.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(s.ctx, cancel) // the server may be closed, or fail, meanwhile
	defer stop()

	s.front.outstanding.AcquireAll(ctx) // waits for the pending requests, and admits no more
	conns := s.front.sessionConns()
	for _, c := range conns {
		c.finishOutput()
	}
	for _, c := range conns {
		select {
		case <-c.ctx.Done():
		case <-ctx.Done():
		}
	}
	// Send peers the commits that were acknowledged here. Afterwards they may have no quorum, and serve only reads.
	const smallBatch, anyPeerFirst = true, 0
	s.onLoop(ctx, func(s *loop) { s.peers.Flush(smallBatch, anyPeerFirst) })
	if s.cfg.ReadOnlyMode {
		s.awaitCommitsReceived(ctx)
	}
}

// Close stops the server at once and waits until it has. What was acknowledged is durable already. Idempotent.
func (s *Server) Close() error {
	s.pace.Wake() // a test may have slowed an idle cluster's timers
	s.stop(ErrServerClosed)
	s.closeOnce.Do(func() {
		s.closeErr = s.release()
		s.stopLog()
		close(s.done)
	})
	return s.closeErr
}

// release ends every goroutine and frees what the server holds.
func (s *Server) release() error {
	s.stop(ErrServerClosed)
	s.Listeners.Close()
	s.peers.Close()
	s.front.connections.Close()
	conns := s.front.sessionConns()
	for _, c := range conns {
		c.close(ErrServerClosed)
	}
	s.goroutines.Wait()
	defer s.disk.reserves.Close() // the reserve holds no data, so an error does not matter
	if store := s.disk.store.Load(); store != nil {
		return store.Close()
	}
	return nil
}
