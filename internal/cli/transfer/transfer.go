package transfer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A copy is one pass or, with Config.Follow, a series of passes. Each pass has these steps:
//
//  1. It reads the progress of the source's groups and queues.
//  2. It creates the topics in the target, and finds where their copies resume.
//  3. It copies the records and the delayed messages.
//  4. It translates the progress from step 1 to the target's offsets, and sets it there.
//
// A position is a group's committed offset in one partition. The journal is a local log of what has been copied, from
// which a later run resumes. A handover is the journal's note that a delayed message, which is not due yet, is being
// sent to the target.

// Config says what to copy or verify. Only FS, Groups, Replicas, Compression, Follow and Accept may be zero.
type Config struct {
	Source, Target *mq.Client
	// Dir holds the journal, on FS; nil is the operating system's.
	Dir string
	FS  vfs.FS
	// Topics and Groups choose by name. Internal topics are never copied. Without Groups no group is even listed.
	Topics, Groups func(name string) bool
	// Replicas is the replication factor of new topics. 0 means the source's, limited to the target's number of
	// brokers.
	Replicas    int
	Compression mq.Compression
	// Follow makes Copy keep copying new records, topics and positions until its context ends.
	Follow bool
	// Accept are the kinds of data that Verify allows to be left behind. Copy heeds Waiting.
	Accept []Kind
	// Timeout is how long a copy may go without progress.
	Timeout time.Duration
	// Progress is called with the numbers of offsets that are done and in total.
	Progress func(done, total int64)
	Logger   *slog.Logger
}

// Summary counts what one call has copied, or found equal.
type Summary struct {
	Topics, Partitions, Positions int
	Records                       int64
	// Verify sets Removed, the copied records that either cluster has since removed, and Behind, the source's offsets
	// that are still to be copied.
	Removed, Behind int64
	// Delayed counts the messages that were handed over, or that wait in the target. Queues counts the partitions of
	// queues.
	Delayed, Queues int
	// Left is what the target lacks. After Copy it covers only the records of that call.
	Left []Left
}

// followPause is the time between two passes of Config.Follow.
const followPause = 500 * time.Millisecond

// copier is one call of Copy or Verify. One goroutine owns it.
type copier struct {
	Config
	summary         Summary
	journal         *journal
	topics          map[string]*topic
	producers       map[int]*mq.Producer            // by the size of their batches
	committedByCopy map[position]mq.CommittedOffset // what this run has committed in the target
	finishedByCopy  map[position]int64              // how many offsets this run has marked as finished in the target's queues
	leftBehind      leftBehindCounts
	verifyOnly      bool // set by Verify
	delays
	warned            map[string]bool
	targetBrokerCount int
	settingsAltered   bool // a setting has changed that the target's leaders may not apply yet
	// These counts are for Config.Progress.
	offsetsDone, offsetsTotal int64

	// workCtx is a context that ends after Timeout without progress, but not with the caller's context. Work that has
	// begun is completed under it.
	workCtx  context.Context
	watchdog *time.Timer
	step     atomic.Value // a string that names the current step
}

// Copy copies the records and delayed messages that the source has when it is called, and then the progress that its
// groups and queues had. It resumes where an earlier call with the same Dir ended, for whatever reason. Nothing else
// may write to the target's topics until the last call has returned. When ctx ends, Copy completes what it has sent and
// returns no error.
func Copy(ctx context.Context, cfg Config) (Summary, error) {
	return withCopier(ctx, cfg, copying, func(ctx context.Context, c *copier) error {
		err := c.copyPasses(ctx)
		for _, p := range c.producers {
			_ = p.Close()
		}
		stoppedByCaller := ctx.Err() != nil && c.workCtx.Err() == nil
		if stoppedByCaller && errors.Is(err, ctx.Err()) {
			err = nil
		}
		// During the copy, the target's topics had lenient settings, to accept the records' original timestamps.
		err = errors.Join(err, c.restoreSettings(c.workCtx))
		_ = c.awaitSettings(c.workCtx) // the settings are stored, even if Timeout ends the wait
		return err
	})
}

// copyPasses runs one pass or, with Config.Follow, passes until an error or the end of ctx.
func (c *copier) copyPasses(ctx context.Context) error {
	// ACLs, SCRAM users and quotas are never copied. They are only counted, for Summary.Left.
	if err := c.countSecurity(ctx); err != nil {
		return err
	}
	if err := c.countHiddenGroups(ctx); err != nil {
		return err
	}

	for {
		if err := c.copyPass(ctx); err != nil || !c.Follow {
			return err
		}
		if err := retry.Sleep(ctx, followPause); err != nil {
			return err
		}
	}
}

// runMode says whether a copier works for Copy or for Verify.
type runMode int

const (
	copying runMode = iota
	verifying
)

// withCopier runs fn with a new copier, and with a context that also ends after Timeout without progress.
func withCopier(ctx context.Context, cfg Config, mode runMode, fn func(context.Context, *copier) error) (Summary, error) {
	c := &copier{
		Config:             cfg,
		topics:             map[string]*topic{},
		producers:          map[int]*mq.Producer{},
		committedByCopy:    map[position]mq.CommittedOffset{},
		finishedByCopy:     map[position]int64{},
		leftBehind:         leftBehindCounts{},
		verifyOnly:         mode == verifying,
		handoversRecovered: map[string]bool{},
		hasQueueState:      map[mq.TopicPartition]bool{},
		warned:             map[string]bool{},
	}

	workCtx, giveUp := context.WithCancelCause(context.WithoutCancel(ctx))
	defer giveUp(nil)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	c.step.Store("asking for the clusters' ids")
	c.workCtx = workCtx
	c.watchdog = time.AfterFunc(cfg.Timeout, func() {
		giveUp(fmt.Errorf("no progress for %v in %s", cfg.Timeout, c.step.Load()))
		cancel()
	})
	defer c.watchdog.Stop()

	err := c.withJournal(ctx, fn)
	if err != nil && workCtx.Err() != nil {
		err = context.Cause(workCtx)
	}
	c.summary.Left = c.leftBehind.list()
	return c.summary, err
}

// withJournal runs fn while the journal is open.
func (c *copier) withJournal(ctx context.Context, fn func(context.Context, *copier) error) error {
	if err := c.open(ctx); err != nil {
		return err
	}
	err := fn(ctx, c)
	return errors.Join(err, c.journal.log.Close())
}

// beginStep names the next step, and resets the timeout.
func (c *copier) beginStep(format string, args ...any) {
	c.step.Store(fmt.Sprintf(format, args...))
	c.watchdog.Reset(c.Timeout)
}

// open checks that source and target are different clusters, and opens the journal.
func (c *copier) open(ctx context.Context) error {
	source, err := c.Source.Cluster(ctx)
	if err != nil {
		return inSource(err)
	}
	target, err := c.Target.Cluster(ctx)
	if err != nil {
		return inTarget(err)
	}

	sameFirstBroker := len(source.Brokers) > 0 && len(target.Brokers) > 0 && source.Brokers[0] == target.Brokers[0]
	if source.ID == target.ID && sameFirstBroker {
		return fmt.Errorf("source and target are the same cluster, %s", source.ID)
	}

	c.targetBrokerCount = len(target.Brokers)
	if c.journal, err = openJournal(c.Dir, wal.Config{FS: c.FS, ReadOnly: c.verifyOnly, PreallocateBytes: -1}, source.ID, target.ID); err != nil {
		return fmt.Errorf("the state in %s: %w", c.Dir, err)
	}
	return nil
}

// copyPass copies up to the source's present end. It reads the groups' positions before the end offsets, so that every
// position refers to records that the pass copies.
func (c *copier) copyPass(ctx context.Context) error {
	chosen, err := c.chosenTopics(ctx)
	if err != nil {
		return err
	}

	positions, queues, err := c.readGroups(ctx)
	if err != nil {
		return err
	}

	for _, info := range chosen {
		if err := c.prepare(ctx, info); err != nil {
			return fmt.Errorf("topic %s: %w", info.Name, err)
		}
	}

	if err := c.awaitSettings(ctx); err != nil {
		return err
	}

	if err := c.copyMessages(ctx, chosen); err != nil {
		return err
	}
	if err := c.copyPositions(ctx, positions); err != nil {
		return err
	}

	c.summary.Queues = 0 // each pass counts them anew
	for _, q := range queues {
		if err := c.copyQueue(ctx, q); err != nil {
			return err
		}
	}
	if !c.Follow {
		c.reportGone()
	}
	return nil
}

// copyMessages copies the records and the delayed messages of prepared topics.
func (c *copier) copyMessages(ctx context.Context, topics []mq.TopicInfo) error {
	if err := c.recoverHandovers(ctx); err != nil {
		return err
	}
	if err := c.copyNewRecords(ctx, topics); err != nil {
		return err
	}
	if err := c.copyDelayed(ctx); err != nil {
		return err
	}

	// A delayed message that became due between the last two steps is a record by now, and both steps have missed it.
	// With Follow, the next pass copies that record.
	if !c.Follow {
		if err := c.copyNewRecords(ctx, topics); err != nil {
			return err
		}
		c.markGone()
	}
	return c.awaitDeliveries(ctx)
}

// copyNewRecords copies the records of topics up to the source's present end offsets.
func (c *copier) copyNewRecords(ctx context.Context, topics []mq.TopicInfo) error {
	ranges := map[mq.TopicPartition]offsetRange{}
	for _, info := range topics {
		if err := c.addRangesToCopy(ctx, info.Name, ranges); err != nil {
			return fmt.Errorf("topic %s: %w", info.Name, err)
		}
	}
	return c.copyRecords(ctx, ranges)
}

// warn logs something once.
func (c *copier) warn(message string, args ...any) {
	if key := fmt.Sprint(message, args); !c.warned[key] {
		c.warned[key] = true
		c.Logger.Warn(message, args...)
	}
}

func inSource(err error) error { return fmt.Errorf("source: %w", err) }
func inTarget(err error) error { return fmt.Errorf("target: %w", err) }
