package periodic

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/calendar"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/slowclock"
	"github.com/vivarium-go/vivarium/mq"
)

// This file sends a schedule's message once for each tick, a time at which the schedule is due. A record in the
// schedule's own topic, the state, has the time up to which all ticks are dealt with (Through). A tick that is more
// than lateMax late counts as missed, and Config.Missed says whether it is sent or skipped.

const (
	// standbyDelay is how long the other processes wait after a tick before they check that it was sent. Jitter can
	// double the wait.
	standbyDelay = time.Second
	// attemptTimeout bounds a transaction, and so how long a killed process can hold up the queue's partition.
	attemptTimeout = 10 * time.Second
	// doublingsMax bounds the doublings of the pause after a failure.
	doublingsMax = 4
)

// runner is one call of Run. Several processes may run the same schedule: the active runner holds the transactional
// producer, and the others stand by.
//
//  1. The active runner wakes at a tick. In one transaction it reads the stored state, and writes the new state and the
//     messages that are due.
//  2. A standby wakes a little later, and reads the state. If the tick is missing, it creates a producer, which fences
//     the active runner, and does step 1.
//  3. After an error, a runner closes its producer and stands by.
//
// A new runner first validates its message, and then takes over at once.
type runner struct {
	cfg      Config
	schedule *schedule
	queue    *mq.Queue
	store    store
	log      *slog.Logger
	started  time.Time
	// zoneShift is what resumeAfter has last added to the stored time, for the rules of another process's time zone.
	zoneShift time.Duration
	// loggedAhead is the last tick that was logged as being ahead of the clock.
	loggedAhead    time.Time
	jobDescription string       // identifies the message and its topic, to detect two schedules with one name
	loggedConflict string       // the other schedule of this name that was last logged
	validated      bool         // the queue has accepted the message in a trial transaction
	producer       *mq.Producer // nil while another process is believed to send
}

// run sends ticks until ctx ends or a failure is permanent. It calls attempted after each attempt.
func (r *runner) run(ctx context.Context, attempted func()) error {
	doublings := 0
	for {
		through, err := r.attempt(ctx)
		attempted()
		if ctx.Err() != nil || isPermanent(err) {
			return err
		}

		wake := r.schedule.Next(through)
		switch {
		case err != nil:
			r.standBy()
			r.warnOfFailure(err)
			wake = time.Now().Add(jitter(standbyDelay << doublings))
			doublings = min(doublings+1, doublingsMax)
		case wake.IsZero():
			return errors.New("Config.Cron has no further tick")
		default:
			doublings = 0
			if r.isStandby() { // the active runner goes first
				wake = wake.Add(jitter(standbyDelay))
			}
		}
		if err := r.sleep(ctx, through, wake); err != nil {
			return err
		}
	}
}

func (r *runner) warnOfFailure(err error) {
	if errors.Is(err, mq.ErrProducerFenced) {
		return // another process has taken over
	}
	r.log.Warn("a periodic message cannot be sent, and will be retried", "err", err,
		"cure", "start the brokers that are down; if all run, their log or Health has the reason")
}

// sleep waits until wake, in steps, since the clock may be set or the machine suspended. While the last tick lies ahead
// it returns after one step, so that the runner notices if the schedule's topic is deleted.
func (r *runner) sleep(ctx context.Context, through, wake time.Time) error {
	for time.Until(wake) > 0 {
		ahead := time.Until(through.Round(0))-r.zoneShift > lateMax // Round(0) makes this compare wall clock times
		if ahead && !through.Equal(r.loggedAhead) {
			r.loggedAhead = through
			r.log.Warn("the schedule waits, because its last tick lies ahead of the clock and no tick is sent twice",
				"until", r.schedule.Next(through), "cure", "to reset it, delete the topic "+r.store.topic)
		}
		if err := retry.Sleep(ctx, min(time.Until(wake), lateMax/2)); err != nil {
			return err
		}
		if ahead {
			return nil
		}
	}
	return nil
}

// jitter returns a duration from d to twice as much.
func jitter(d time.Duration) time.Duration {
	n, _ := rand.Int(rand.Reader, big.NewInt(int64(d))) // this reader does not fail
	return d + time.Duration(n.Int64())
}

func isPermanent(err error) bool {
	return slices.ContainsFunc([]error{
		errInvalidState, errSameID, errors.ErrUnsupported, mq.ErrClosed, mq.ErrVersion, mq.ErrInvalidRecord, mq.ErrMessageTooLarge, mq.ErrInvalidTopicException,
		mq.ErrTopicAuthorizationFailed, mq.ErrGroupAuthorizationFailed, mq.ErrTransactionalIDAuthorizationFailed, mq.ErrClusterAuthorizationFailed,
		mq.ErrInvalidTransactionTimeout,
	}, func(target error) bool { return errors.Is(err, target) })
}

func (r *runner) isStandby() bool { return r.producer == nil }

// standBy leaves the next tick to another process, if there is one.
func (r *runner) standBy() {
	if r.producer != nil {
		_ = r.producer.Close()
		r.producer = nil
	}
}

// attempt sends the ticks that are due, unless another process has sent them. It returns the time up to which all ticks
// are sent or skipped.
func (r *runner) attempt(ctx context.Context) (through time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	switch {
	case !r.validated:
		if err := r.validateMessage(ctx); err != nil {
			return through, err
		}
	case r.isStandby():
		if through, ok := r.sentByAnother(ctx); ok {
			return through, nil
		}
	}

	if err := r.refuseDuplicateWindow(ctx); err != nil {
		return through, err
	}
	if r.isStandby() { // take over
		if r.producer, err = r.store.client.NewProducer(r.store.producerConfig()); err != nil {
			return through, err
		}
	}

	skipped := false
	err = r.producer.Transact(ctx, func(tx *mq.Transaction) (err error) {
		through, skipped, err = r.sendDue(ctx, tx)
		return err
	})
	if err != nil {
		return through, err
	}
	if skipped {
		r.log.Warn("ticks were missed, and are left out as Config.Missed says", "through", through)
	}
	return through, nil
}

// sentByAnother reports whether another process has sent every tick that has been due for standbyDelay. An open
// transaction blocks the read, and its process may be dead, so sentByAnother soon gives up and returns false.
func (r *runner) sentByAnother(ctx context.Context) (through time.Time, ok bool) {
	asked := time.Now()
	ctx, cancel := context.WithTimeout(ctx, 2*standbyDelay)
	defer cancel()
	stored, _, err := r.store.read(ctx)
	if err != nil || stored == nil {
		return through, false
	}
	r.warnOfNameConflict(stored)
	through = r.resumeAfter(stored)
	overdue := calendar.IsDueBy(r.schedule.Next(through), asked.Add(-standbyDelay))
	return through, !overdue
}

// validateMessage validates the message by sending it in a transaction, which it aborts before anything is written.
func (r *runner) validateMessage(ctx context.Context) error {
	cfg := r.store.producerConfig()
	cfg.DisableHooks = true
	trial, err := r.store.client.NewProducer(cfg)
	if err != nil {
		return err
	}
	defer trial.Close()
	err = trial.Transact(ctx, func(tx *mq.Transaction) error {
		if err := r.queue.SendIn(tx, r.message(r.started)); err != nil {
			return fmt.Errorf("Config.Message: %w", err)
		}
		r.validated = true
		return errors.New("the transaction is a trial")
	})
	if r.validated {
		return nil
	}
	return err
}

var errSameID = errors.New("Config.Message has an ID, so the queue's DuplicateWindow would skip ticks; leave the ID empty")

// refuseDuplicateWindow returns errSameID if the queue would take ticks for duplicates. A receiver may set a window at
// any time. If the queue's settings cannot be read, as without the permission, only its configuration here counts.
func (r *runner) refuseDuplicateWindow(ctx context.Context) error {
	if r.cfg.Message.ID == "" {
		return nil
	}
	queue := r.queue.Config()
	settings, _ := r.store.client.DescribeGroupConfigs(ctx, queue.Name)
	isWindow := func(e mq.ConfigEntry) bool {
		return e.Name == "queue.duplicate.window.ms" && e.Value != "" && e.Value != "0"
	}
	if queue.DuplicateWindow > 0 || slices.ContainsFunc(settings, isWindow) {
		return errSameID
	}
	return nil
}

// resumeAfter returns the time after which ticks are still to be sent. That is stored.Through, except in three cases.
func (r *runner) resumeAfter(stored *state) time.Time {
	r.zoneShift = 0

	// 1. The state was dated by a clock that had been reset, as to 1970.
	now := time.Now()
	if slowclock.LooksReset(stored.Through.UnixMilli(), now.UnixMilli()) {
		return now.Add(-lateMax / 2) // a tick this recent is still on time
	}

	// 2. The writer has other rules for the time zone. Sparse ticks go on from the same local time.
	if stored.Schedule == r.schedule.text {
		if stored.Offset != nil {
			r.zoneShift = r.schedule.shiftFrom(stored.Through, *stored.Offset)
		}
		return stored.Through.Add(r.zoneShift)
	}

	// 3. The schedule has changed. Its ticks begin with this runner, or where the former schedule has missed one.
	uptime := now.Sub(r.started) // monotonic, so it holds even if the clock was set since
	started := now.Add(-uptime)
	begin := started.Add(-4 * standbyDelay) // another replica may run it already, and be about to send such a tick
	if !stored.Through.Before(begin) {
		return stored.Through
	}
	former, err := parseStored(stored.Schedule, r.cfg.Location)
	if err != nil { // its time zone is unknown here
		return begin
	}
	if missed := former.Next(stored.Through); calendar.IsDueBy(missed, begin) {
		return missed.Add(-time.Millisecond)
	}
	return begin
}

// sendDue adds the ticks that are due, and the new state, to a transaction. The state cannot change after it is read:
// any other writer would have fenced this producer. The results are those of schedule.due.
func (r *runner) sendDue(ctx context.Context, tx *mq.Transaction) (through time.Time, skipped bool, _ error) {
	stored, readEnd, err := r.store.read(ctx)
	if err != nil {
		return through, false, err
	}
	r.warnOfNameConflict(stored)
	var ticks []time.Time
	now := time.Now()
	through = now // a schedule without a state begins now
	if stored != nil {
		after := r.resumeAfter(stored)
		ticks, through, skipped = r.schedule.due(after, now, r.cfg.Missed)
		// A changed schedule is stored even without a tick, so that a later process notices a missed first tick.
		stateUnchanged := through.Equal(stored.Through.Add(r.zoneShift)) && stored.Schedule == r.schedule.text
		if stateUnchanged {
			return after, false, nil
		}
	}

	r.zoneShift = 0 // the new state is this process's own
	record := r.store.record(&state{
		Through: through.UTC(), Schedule: r.schedule.text, Offset: new(r.schedule.Offset(through)), Job: r.jobDescription,
	})
	if err := cmp.Or(tx.Send(record), r.producer.Flush(ctx)); err != nil {
		return through, false, err
	}
	if err := checkWritten(record, readEnd, through); err != nil {
		return through, false, err
	}

	messages := make([]*mq.Message, len(ticks))
	for i, tick := range ticks {
		messages[i] = r.message(tick)
	}
	return through, skipped, r.queue.SendIn(tx, messages...)
}

// checkWritten returns an error if the record of a new state must not be committed. The record's offset shows whether
// the log had states that the read did not see. Its timestamp shows whether this process's clock is ahead.
func checkWritten(record *mq.Record, readEnd int64, through time.Time) error {
	// The record normally lands at readEnd, where the read saw the log end. One offset between may be a late
	// transaction marker. Two could be an unseen state with its marker.
	if record.Offset > readEnd+1 {
		return errors.New("the state was read from a broker that no longer leads its partition")
	}
	hasBrokersTime := !record.Timestamp.IsZero()                                   // only a topic with LogAppendTime gives one
	if ahead := through.Sub(record.Timestamp); hasBrokersTime && ahead > lateMax { // that state would silence all other processes
		return fmt.Errorf("the clock of this process is at least %v ahead of the brokers'", ahead.Truncate(time.Second))
	}
	return nil
}

func (r *runner) message(tick time.Time) *mq.Message {
	m := r.cfg.Message
	m.Headers = append(slices.Clip(m.Headers), mq.Header{Key: headerTick, Value: tick.UTC().AppendFormat(nil, time.RFC3339Nano)})
	return &m
}
