package server

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
	"github.com/vivarium-go/vivarium/zk/internal/space"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// historyEntriesMax is the number of entries that a server keeps in memory for peers that are catching up: some tenths
// of a second at the heaviest load. historyEntriesIdle is the number kept for peers that may return.
const (
	historyEntriesMax  = 1 << 17
	historyEntriesIdle = 1 << 13
)

// ErrNoState is zk.ErrNoState.
var ErrNoState = errors.New("zk: the data directory holds no state, and no other server is known that could have one")

// Start recovers a server from its data directory and starts it. It returns as soon as the server listens for peers and
// clients; Ready waits for a leader. The context bounds only the start.
func Start(ctx context.Context, cfg Config) (*Server, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	s := newServer(cfg)
	s.keeper = space.Open(cfg.FS, cfg.DataDir, cfg.DataLogDir, s.snapshotBytes)
	s.files = s.keeper.FS()
	trouble := s.recover()
	if trouble != nil && !mayPass(trouble) {
		s.stopLog()
		_ = s.keeper.Close()
		return nil, trouble
	}
	if trouble != nil {
		s.begin(new(s.initialMembership(&zab.Recovered{})))
		s.noteWrite(trouble)
		s.aside.set(true)
	}
	if err := s.listen(ctx); err != nil {
		s.stopLog()
		return nil, errors.Join(err, s.release())
	}
	s.hearClients()
	if cfg.SASLPassword != nil {
		s.goroutines.Go(s.closeWithdrawn)
	}
	if trouble != nil {
		s.goroutines.Go(s.startLate)
	} else {
		s.start()
	}
	return s.Server, nil
}

// mayPass reports whether a start failed because of a full or failing disk, and so may succeed later.
func mayPass(err error) bool {
	failed, _ := errors.AsType[*fs.PathError](err)
	ofWrite := failed != nil && slices.Contains([]string{"write", "sync", "syncdir"}, failed.Op)
	return !txnlog.IsDamage(err) && !errors.Is(err, errKilled) && (ofWrite || vfs.Exhausted(err) || errors.Is(err, syscall.EIO))
}

// startLate is the goroutine that starts a server once its disk lets it open the data directory.
func (s *loop) startLate() {
	for failures := 1; retry.Sleep(s.ctx, writeBackoff.Delay(failures)) == nil; failures++ {
		switch err := s.recover(); {
		case err == nil:
			s.noteWrite(nil)
			s.aside.set(false)
			s.start()
			return
		case !mayPass(err):
			s.fail(err)
			return
		}
	}
}

func newServer(cfg Config) *loop {
	log, stopLog := loglimit.Wrap(cfg.Logger.With("server", cfg.ID))
	s := &loop{Server: &Server{
		cfg: cfg, files: cfg.FS, log: log, stopLog: stopLog, started: time.Now(), done: make(chan struct{}),
		tick:           cfg.timerTick(),
		disk:           make(chan diskWrite, 2), // a write and a task
		receivers:      receivers{conns: make(map[zab.ServerID]net.Conn), all: make(map[net.Conn]uint64)},
		refusals:       refusals{told: make(map[string]time.Time)},
		fourLetterWord: (*requestReader).serveFourLetters,
		inbox:          mailbox{wake: make(chan struct{}, 1)},
		connections:    newConnectionLimits(&cfg), outstanding: newLimiter(cfg.OutstandingMax), largeResponses: newLimiter(1), slowReads: newLimiter(1),
		large: newLimiter(max(1, cfg.OutstandingBytesMax/cfg.FrameBytesMax)), saslUsers: cfg.saslKeys(),
		arriving: newLimiter(4 * max(1, cfg.OutstandingBytesMax/cfg.FrameBytesMax)),
		watches:  watch.New[*conn](), clients: make(map[uint64]*conn), bySession: make(map[int64]*conn),
	}}

	s.ctx, s.stop = context.WithCancelCause(context.Background())
	s.end = s.Close
	s.joinTest(s.expireNow)
	s.dates = clock.New(memnet.Attached[clock.Machines](cfg.Peers)[cfg.ID], log)
	s.rand = rand.New(rand.NewPCG(binary.BigEndian.Uint64(s.randomBytes(8)), binary.BigEndian.Uint64(s.randomBytes(8))))
	s.budget.max = int64(cfg.OutputBytesTotalMax)
	s.requests = make(map[uint64]*submission)
	s.seq = s.rand.Uint64() >> 1 // unlike any of an earlier run, whose entries may still be applied
	if len(cfg.Servers) > 1 {
		s.stats.lookings.Store(1)
	}

	s.serving.init()
	s.readOnly.init()
	s.aside.init()
	s.watchdog = diskhealth.NewWatchdog(stallLimit, s.onLoopStuck)
	s.tree.Store(tree.New(s.treeConfig()))
	s.locals = newLocals(&s.cfg)
	s.addressBook.Store(&Membership{Servers: cfg.Servers})
	s.consent.Store(-1)
	s.links.Store(&map[zab.ServerID]*link{})
	s.status.Store(&ServerStatus{ID: cfg.ID, State: "looking"})
	return s
}

// recover reads the data directory. If that is damaged and other servers have copies, it begins a repair.
func (s *loop) recover() error {
	if err := txnlog.Create(s.cfg.FS, s.cfg.DataDir, s.cfg.Bootstrap); err != nil {
		return err
	}
	err := s.load()
	if txnlog.IsDamage(err) && !s.lone() {
		if err = s.abandon(err); err == nil {
			err = s.load()
		}
	}
	return s.explainDamage(err)
}

// load opens the data directory, and makes the protocol's state of it. After an error the directory is closed.
func (s *loop) load() error {
	began := time.Now()
	store, rec, err := s.openStore()
	if err != nil {
		return err
	}
	s.stats.loading.observe(time.Since(began).Microseconds())
	if err := s.makePeer(store, rec); err != nil {
		return errors.Join(err, store.Close())
	}
	s.store.Store(store)
	return nil
}

// makePeer gives the entries above the snapshot to the protocol, which decides which of them are committed.
func (s *loop) makePeer(store *txnlog.Store, rec zab.Recovered) (err error) {
	if err := s.checkRecovered(store, &rec); err != nil {
		return err
	}
	unmarked := !rec.HasEpochs && !rec.Bootstrap && !rec.Repairing
	noHistory := rec.Snapshot == 0 && len(rec.Entries) == 0
	empty := unmarked && noHistory
	if empty && s.cfg.Bootstrap {
		rec.Bootstrap = true // it was started without the mark before, and waited
	} else if empty && !s.cfg.othersVote() {
		return fmt.Errorf("%w: %s", ErrNoState, s.cfg.DataDir)
	}

	s.openAdmission()
	if err := s.recoverIdentity(&rec); err != nil {
		return err
	}
	rec.Committed = committedIn(rec.Snapshot, rec.Entries)
	s.applied = rec.Snapshot
	s.noteDigest(s.applied, s.tree.Load().Digest())

	ticks := func(d time.Duration) int { return max(1, int(d/s.tick)) }
	pc := zab.Config{
		ID: zab.ServerID(s.cfg.ID), Rand: s.rand,
		PingTicks:        ticks(s.cfg.TickTime / 2),
		SyncLimitTicks:   max(ticks(s.cfg.TickTime*time.Duration(s.cfg.SyncLimit)), ticks(s.cfg.TickTime/2)+1),
		InitLimitTicks:   ticks(s.cfg.TickTime * time.Duration(s.cfg.InitLimit)),
		FinalizeTicks:    ticks(min(s.cfg.TickTime, 200*time.Millisecond)),
		ResendTicks:      ticks(min(s.cfg.TickTime, 200*time.Millisecond)),
		StartWaitTicks:   ticks(startWait),
		StallTicks:       ticks(stallLimit),
		WindowEntriesMax: historyEntriesMax, WindowEntriesIdle: historyEntriesIdle,
		// A learner that gets the whole window, and what is proposed meanwhile, must not
		// overflow its link's queue: it would start over for ever.
		WindowBytesMax:   s.cfg.PeerQueueBytesMax / 2,
		InFlightBytesMax: s.cfg.PeerQueueBytesMax / 8,
		LogHistory:       true,
		PersistFirst:     s.cfg.memory != nil,
		CounterMax:       s.cfg.counterMax,
	}
	if s.cfg.shortHistory {
		pc.WindowBytesMax = min(pc.WindowBytesMax, shortHistoryBytes)
	}

	initial := s.initialMembership(&rec)
	s.begin(&initial)
	pc.Initial = *initial.zab()
	if s.cfg.ReconfigEnabled {
		pc.Membership = entryMembership
		rec.Membership = s.treeMembership(s.tree.Load())
	} else {
		s.warnOfStored(&rec)
	}

	s.protocol = pc
	s.peer, err = zab.New(pc, rec)
	if errors.Is(err, zab.ErrRecovered) {
		return &txnlog.Damage{Path: s.cfg.DataDir, Err: fmt.Errorf("%s: %w", s.cfg.DataDir, err)}
	}
	if err != nil {
		return fmt.Errorf("zk: %s: %w", s.cfg.DataDir, err)
	}
	s.recoverPlace()
	s.announceInfo()
	return nil
}

// start starts every goroutine that lasts as long as the server.
func (s *loop) start() {
	s.keeper.Begin()
	for _, spec := range s.cfg.Servers {
		s.connect(spec, !s.cfg.Relocate) // with it, recoverPlace has decided where the members are
	}
	s.hearPeers() // before the loop, which may move the listeners
	s.goroutines.Go(s.scrub)
	s.goroutines.Go(s.writeDisk)
	s.goroutines.Go(func() { defer close(s.disk); s.run() })
}

// Ready waits until the server serves clients, which takes a leader.
func (s *Server) Ready(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(s.ctx, func() { cancel(s.Err()) })
	defer stop()
	err := s.serving.wait(ctx)
	if s.Err() != nil {
		err = s.Err()
	}
	if why := s.trouble(); err != nil && why != nil && s.Err() == nil {
		err = fmt.Errorf("%w (%v)", err, why)
	}
	if err != nil {
		return fmt.Errorf("zk: server %d, which is %s, does not serve: %w", s.cfg.ID, s.Status().State, err)
	}
	return nil
}

// ErrNotServing is zk.ErrNotServing.
var ErrNotServing = errors.New("zk: not serving")

// Health returns nil while the server serves clients fully. Otherwise it returns Err's error, or an ErrNotServing if
// there is no leader, the server is read-only or under repair, or its disk completes no write. It does not block, so it
// suits a host program's health check.
func (s *Server) Health() error {
	if err := s.Err(); err != nil {
		return fmt.Errorf("zk: server %d has stopped: %w", s.cfg.ID, err)
	}
	st, trouble := s.Status(), s.trouble()
	if st.Serving && trouble == nil {
		return nil
	}
	err := fmt.Errorf("%w: server %d is %s", ErrNotServing, st.ID, st.State)
	if trouble != nil {
		err = fmt.Errorf("%w, and %w", err, trouble)
	}
	if why := s.waiting.Load(); why != nil {
		err = fmt.Errorf("%w: %s", err, *why)
	}
	return err
}

// trouble says what is wrong with the server's disk or files, if anything.
func (s *Server) trouble() error {
	_, err := s.condition.State()
	if err == nil && s.repairing.Load() {
		err = errors.New("it is under repair")
	}
	if err == nil && s.keeper.Exhausted() {
		err = errors.New("its disk is full, and it has space only for deletions")
	}
	return err
}

// Shutdown stops accepting clients, waits until the replies to pending requests are sent or ctx ends, and closes the
// server. Concurrent calls run one after the other.
func (s *Server) Shutdown(ctx context.Context) error {
	s.quiesce(ctx)
	return s.Close()
}

// quiesce is Shutdown without the final Close: the server still serves its peers.
func (s *Server) quiesce(ctx context.Context) {
	s.listeners.closeClients()
	if state, _ := s.condition.State(); s.aside.isOpen() || state == diskhealth.Full || state == diskhealth.Failing {
		return // no request would end
	}
	s.shutdown.Lock()
	defer s.shutdown.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)() // closed meanwhile, or failed
	s.outstanding.fill(ctx)                  // never released
	s.pub.RLock()
	conns := s.clientList(nil)
	s.pub.RUnlock()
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
	s.onLoop(ctx, func(s *loop) { s.flushLinks(true, 0) })
}

// Close stops the server at once and waits until it has. What was acknowledged is durable already. Idempotent.
func (s *Server) Close() error {
	s.pace.Wake()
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
	s.listeners.close()
	s.receivers.close()
	s.connections.close()
	s.pub.RLock()
	conns := s.clientList(nil)
	s.pub.RUnlock()
	for _, c := range conns {
		c.close(ErrServerClosed)
	}
	s.goroutines.Wait()
	defer s.keeper.Close() // it has nothing to lose
	if store := s.store.Load(); store != nil {
		return store.Close()
	}
	return nil
}
