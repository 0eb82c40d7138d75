package repair

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// This file has the loop that drives all repairs of a broker. Repairer.table holds each replica under repair as one of
// two types:
//
//  1. A damage still has its damaged files in place. A partition's damaged replicas are repaired one at a time, in the
//     order of a list in its state znode, so each round asks whether it is this replica's turn (requestTurn).
//  2. Once the turn is granted, the broker calls QuarantineGranted, which moves the files aside. The replica is now a
//     newCopy: an empty log that fetches from the leader. Each round checks or verifies its progress (advance).
//
// An amendment is a change that this broker writes to a partition's state znode. An image is the broker's copy of the
// cluster's metadata. The scrub reads all logs in the background, to find damage that no client meets.

const (
	// repairPause is the pause between two rounds of Repairer.Run while a copy is under way, and repairIdlePause while
	// all replicas wait for something else.
	repairPause     = 50 * time.Millisecond
	repairIdlePause = 500 * time.Millisecond
	// repairRetry is the pause after a step of a repair has failed.
	repairRetry = 10 * time.Second
	// stuckMax is how long a repair may make no progress before the partition's next one gets the turn.
	stuckMax = 30 * time.Second
	// repairStepBytes is how much of one replica a round reads, so that large ones do not hold up the others.
	repairStepBytes = 16 << 20
	// quarantineMax bounds the replicas that one call of QuarantineGranted handles, because the broker applies no new
	// metadata meanwhile.
	quarantineMax = 64
	// repairHeadroomBytes is the free space that a new copy leaves to others.
	repairHeadroomBytes = 1 << 20
)

// Session writes partitions' states. zksession.Session implements it.
type Session interface {
	Context() context.Context
	AmendState(ctx context.Context, t *metadata.Topic, index int32, amend zksession.Amendment) (*zklayout.PartitionState, error)
}

// Config is what a Repairer needs of its broker.
type Config struct {
	Broker *brokercfg.Config
	Dirs   *logdir.Set
	Image  func() *metadata.Image
	// Session returns nil unless the broker is registered.
	Session func() Session
	// Find returns the open replica of a partition, or nil.
	Find func(logdir.Key) *Replica
	// Finished returns the offsets of the messages that all queues have finished. A log may lack those without having
	// lost anything. Finished may wait for other brokers.
	Finished func(logdir.Key) (batch.Selection, error)
	// AmendSoon asks the broker to write the amendments that Due returns.
	AmendSoon func()
	// ApplySoon asks the broker to call QuarantineGranted and DiscardJournals.
	ApplySoon func()
}

// Repairer keeps track of a broker's damaged replicas, and carries out their repairs. It is safe for concurrent use.
type Repairer struct {
	ctx  context.Context
	cfg  Config
	self int32
	log  *slog.Logger

	table                            table
	completed, scrubbed, scrubPasses atomic.Int64
}

// New returns a Repairer that works until ctx ends.
func New(ctx context.Context, cfg Config) *Repairer {
	r := &Repairer{ctx: ctx, cfg: cfg, self: cfg.Broker.BrokerID, log: cfg.Broker.Logger}
	r.table.init()
	return r
}

// Stats counts repairs and the work of the scrub. Its fields are documented at mq.RepairStats.
type Stats struct {
	Damaged, Repairing         int
	Completed                  int64
	ScrubbedBytes, ScrubPasses int64
}

// Stats returns the state of repairs and of the scrub.
func (r *Repairer) Stats() Stats {
	damaged, copying := r.table.count()
	return Stats{damaged, copying, r.completed.Load(), r.scrubbed.Load(), r.scrubPasses.Load()}
}

// Pending reports whether a replica is damaged or being copied anew.
func (r *Repairer) Pending(key logdir.Key) bool {
	d, c := r.table.of(key)
	return d != nil || c != nil
}

// Damaged reports whether a replica's damaged files are still in place.
func (r *Repairer) Damaged(key logdir.Key) bool {
	d, _ := r.table.of(key)
	return d != nil
}

// Forget drops the repairs of an offline directory. They are found again when its replicas are opened.
func (r *Repairer) Forget(dir *logdir.Dir) { r.table.forget(dir) }

// Wake makes Run begin a round.
func (r *Repairer) Wake() { wake.Up(r.table.wake) }

// Run advances the repairs in rounds until the context ends, and sleeps while there are none. It calls afterRound after
// each round, and keeps making rounds while that returns true.
func (r *Repairer) Run(afterRound func() (waiting bool)) {
	var reading []*newCopy // the copies whose old files may be open
	defer func() { closeFinished(reading, nil) }()
	for wake.Wait(r.ctx, r.table.wake) {
		for r.ctx.Err() == nil {
			damaged, copying := r.table.all()
			closeFinished(reading, copying)
			reading = copying

			began := time.Now()
			busy := r.runRound(damaged, copying)
			waiting := afterRound()
			if len(damaged)+len(copying) == 0 && !waiting {
				break
			}

			pause := repairIdlePause
			if busy {
				pause = min(time.Since(began), repairPause) // leaves some of the disk's time to others
			} else if len(copying) > 0 {
				pause = repairPause
			}
			if pause > 0 {
				_ = retry.Sleep(r.ctx, pause)
			}
		}
	}
}

// round is one iteration of Run, in which each repair takes one step. It holds what those steps share.
type round struct {
	ctx     context.Context // of writes to ZooKeeper
	session Session
	img     *metadata.Image
	space   spaceClaims // the disk space that the repairs will need for their copies
}

// runRound takes one step for each replica, and reports whether some have more to read at once.
func (r *Repairer) runRound(damaged []*damage, copying []*newCopy) bool {
	session := r.cfg.Session()
	img := r.cfg.Image()
	if session == nil {
		return false
	}

	ctx, cancel := context.WithTimeout(session.Context(), zksession.CallTimeout)
	defer cancel()
	rd := &round{ctx: ctx, session: session, img: img}
	if len(damaged) > 0 {
		rd.space.claimed = r.countClaims(damaged, copying)
	}

	var busy atomic.Bool
	var steps bulkio.Group
	for _, d := range damaged {
		steps.Go(func() {
			r.requestTurn(rd, d)
			// The last replica in sync never gets a turn, since it has nobody to copy from. If its damage was an I/O
			// error, that may have passed, so reread tries its log again.
			if r.reread(img, d) {
				busy.Store(true)
			}
		})
	}
	for _, c := range copying {
		steps.Go(func() {
			if r.advance(rd, c) {
				busy.Store(true)
			}
		})
	}
	steps.Wait()
	return busy.Load()
}

// endRepair forgets a replica's damage or copy. The broker then takes the replica off the partition's list of damaged
// ones, and deletes a journal that is no longer needed.
func (r *Repairer) endRepair(key logdir.Key, d *damage, c *newCopy) {
	r.table.drop(key, d, c)
	r.cfg.AmendSoon()
	r.cfg.ApplySoon()
}

// DiscardJournals deletes each damaged journal, the file that a directory's small partitions share, once every replica
// that may be in it has a verified copy.
//
// hasUnopened reports whether an assigned replica cannot be opened, in which case it may be in such a journal. done is
// false if a deletion has failed.
func (r *Repairer) DiscardJournals(hasUnopened func() bool) (done bool) {
	done = true
	for _, dir := range r.cfg.Dirs.Online() {
		if !dir.JournalDamaged() || r.needsJournal(dir) || hasUnopened() {
			continue
		}
		if err := r.cfg.Dirs.DiscardJournal(dir); err != nil {
			r.log.Warn("a damaged journal cannot be deleted", "dir", dir.Path(), "err", err)
			done = false
		} else {
			r.log.Info("the partitions of a damaged journal are repaired", "dir", dir.Path())
		}
	}
	return done
}

// needsJournal reports whether a replica may still have records only in a directory's damaged journal. With two such
// journals a replica may be in either.
func (r *Repairer) needsJournal(dir *logdir.Dir) bool {
	damaged, copying := r.table.all()
	return slices.ContainsFunc(damaged, func(d *damage) bool { return d.dir == dir || d.dir.JournalDamaged() }) ||
		slices.ContainsFunc(copying, func(c *newCopy) bool { return c.dir == dir || c.dir.JournalDamaged() })
}
