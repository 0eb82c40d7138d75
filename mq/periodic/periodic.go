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

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/slowclock"
	"github.com/vivarium-go/vivarium/mq"
)

// Config describes a schedule. It needs a Name, and either Every or Cron.
type Config struct {
	// Name identifies the schedule in the cluster. It consists of up to 240 characters that are valid in a topic name.
	// Two different schedules with one Name take ticks from each other, and the log says so.
	Name string
	// Every is an interval of 100 ms or more. Its ticks are its multiples since 1970, so restarts do not shift them.
	Every time.Duration
	// Cron is an expression of minute, hour, day of the month, month and day of the week, such as "30 2 * * MON-FRI",
	// optionally with seconds before them; or @hourly, @daily, @weekly, @monthly or @yearly.
	//
	// If the expression names hours, a time that the clock skips is sent when the clock jumps, and one that the clock
	// repeats is sent the first time. If it matches every hour, its ticks continue through both changes of daylight
	// saving time.
	Cron string
	// Location is the time zone of Cron. Nil: UTC.
	Location *time.Location
	// Missed says what is sent when a tick is over a minute late, because no process ran or the cluster was down.
	Missed Missed
	// Message is what each tick sends, with a header that Tick reads. It has no DeliverAt. Give it a TTL if ticks must
	// not pile up while no receiver runs. Leave its ID empty, or a DuplicateWindow would skip later ticks.
	Message mq.Message
	// Logger reports missed ticks, doubtful settings, and failures that are retried. Nil: slog.Default.
	Logger *slog.Logger
}

// Missed says what becomes of ticks that could not be sent within a minute.
type Missed int

// The policies for missed ticks.
const (
	SendLatest Missed = iota // one message, for the latest tick that is due
	SendAll                  // a message for each tick, the oldest first
	Skip                     // like SendLatest if that tick is under a minute late, and otherwise nothing
)

// headerTick holds a message's tick, in RFC 3339 and UTC.
const headerTick = "periodic.tick"

// Tick returns the time for which a schedule has sent a message, and false for any other message.
func Tick(m *mq.Message) (time.Time, bool) {
	text, _ := m.Header(headerTick)
	tick, err := time.Parse(time.RFC3339Nano, string(text))
	return tick, err == nil
}

const (
	// standbyDelay is how long the other processes wait after a tick before they check that it was sent. Jitter can
	// double the wait.
	standbyDelay = time.Second
	// attemptTimeout bounds a transaction, and so how long a killed process can hold up the queue's partition.
	attemptTimeout = 10 * time.Second
	// failuresMax bounds the doublings of the pause after a failure.
	failuresMax = 4
)

// Run sends cfg.Message to a queue of the client at each tick, until ctx ends or the client's Shutdown begins, and then
// returns nil. A new schedule begins with the first tick after the start. Ticks go by the clock of the process that
// sends them.
//
// Run survives failures of brokers, and logs them. It checks the configuration and the message at the start, not at the
// first tick. Errors: an invalid configuration; mq.ErrClosed; those of mq.Queue.SendIn that another attempt cannot
// mend, such as mq.ErrInvalidRecord or mq.ErrTopicAuthorizationFailed.
func Run(ctx context.Context, client *mq.Client, queue *mq.Queue, cfg Config) error {
	s, err := newSchedule(&cfg)
	switch {
	case err != nil:
		return err
	case client == nil || queue == nil:
		return errors.New("periodic: Run needs a client and a queue")
	case !validName.MatchString(cfg.Name):
		return fmt.Errorf("periodic: Config.Name is %.60q, want 1 to 240 letters, digits, dots, dashes and underscores", cfg.Name)
	case cfg.Missed < SendLatest || cfg.Missed > Skip:
		return fmt.Errorf("periodic: Config.Missed is %d, which is none of SendLatest, SendAll, Skip", cfg.Missed)
	case !cfg.Message.DeliverAt.IsZero():
		return errors.New("periodic: Config.Message has a DeliverAt, which would hold for every tick")
	}

	r := &runner{
		cfg: cfg, schedule: s, queue: queue, store: store{client, topicPrefix + cfg.Name}, started: time.Now(),
		log:            cmp.Or(cfg.Logger, slog.Default()).With("schedule", cfg.Name),
		jobDescription: jobOf(queue.Config().Topic, &cfg.Message),
	}
	r.warnOfConfig()
	defer r.standBy()

	running, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-client.Stopping():
			cancel()
		case <-running.Done():
		}
	}()
	err = r.run(running)

	select {
	case <-client.Stopping():
		return client.Err()
	case <-ctx.Done():
		return nil
	default:
		return fmt.Errorf("periodic: schedule %s: %w", cfg.Name, err)
	}
}

// runner is one call of Run. Several processes may run the same schedule: the active runner holds the transactional
// producer, and the others stand by.
//
//  1. The active runner wakes at a tick. In one transaction it reads the stored state, and writes the new state and the
//     messages that are due.
//  2. A standby wakes a little later, and reads the state. If the tick is missing, it creates a producer, which fences
//     the active runner, and does step 1.
//  3. After an error, a runner closes its producer and stands by.
type runner struct {
	cfg      Config
	schedule *schedule
	queue    *mq.Queue
	store    store
	log      *slog.Logger
	started  time.Time
	// loggedAhead is the last tick that was logged as being ahead of the clock.
	loggedAhead    time.Time
	jobDescription string       // identifies the message and its topic, to detect two schedules with one name
	loggedConflict string       // the other schedule of this name that was last logged
	validated      bool         // the queue has accepted the message in a trial transaction
	producer       *mq.Producer // nil while another process is believed to send
}

func (r *runner) run(ctx context.Context) error {
	for failures := 0; ; {
		last, err := r.attempt(ctx)
		wake := r.schedule.next(last)
		switch {
		case ctx.Err() != nil || isPermanent(err):
			return err
		case err != nil:
			r.standBy()
			if !errors.Is(err, mq.ErrProducerFenced) { // which means that another process is at work
				r.log.Warn("a periodic message is held up, and is tried again", "err", err,
					"cure", "start the brokers that are down; if all run, their log or Health has the reason")
			}
			wake = time.Now().Add(jitter(standbyDelay << failures))
			failures = min(failures+1, failuresMax)
		case wake.IsZero():
			return errors.New("Config.Cron has no further tick")
		default:
			failures = 0
			if r.producer == nil {
				wake = wake.Add(jitter(standbyDelay))
			}
		}
		if err := r.sleep(ctx, last, wake); err != nil {
			return err
		}
	}
}

// sleep waits until wake, in steps, since the clock may be set or the machine suspended. While the last tick lies ahead
// it returns after one step, so that the runner notices if the schedule's topic is deleted.
func (r *runner) sleep(ctx context.Context, last, wake time.Time) error {
	for time.Until(wake) > 0 {
		ahead := time.Until(last.Round(0)) > lateMax
		if ahead && !last.Equal(r.loggedAhead) {
			r.loggedAhead = last
			r.log.Warn("the schedule waits, because its last tick lies ahead of the clock and no tick is sent twice",
				"until", r.schedule.next(last), "cure", "to reset it, delete the topic "+r.store.topic)
		}
		if err := retry.Sleep(ctx, min(time.Until(wake), lateMax/2)); err != nil || ahead {
			return err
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
		errInvalidState, errors.ErrUnsupported, mq.ErrClosed, mq.ErrVersion, mq.ErrInvalidRecord, mq.ErrMessageTooLarge, mq.ErrInvalidTopicException,
		mq.ErrTopicAuthorizationFailed, mq.ErrGroupAuthorizationFailed, mq.ErrTransactionalIDAuthorizationFailed, mq.ErrClusterAuthorizationFailed,
		mq.ErrInvalidTransactionTimeout,
	}, func(target error) bool { return errors.Is(err, target) })
}

// standBy leaves the next tick to another process, if there is one.
func (r *runner) standBy() {
	if r.producer != nil {
		_ = r.producer.Close()
		r.producer = nil
	}
}

// attempt sends the ticks that are due, unless another process has sent them. It returns the time up to which all ticks
// are sent or skipped.
func (r *runner) attempt(ctx context.Context) (last time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	switch {
	case !r.validated:
		if err := r.validateMessage(ctx); err != nil {
			return last, err
		}
	case r.producer == nil:
		if last, ok := r.sentByAnother(ctx); ok {
			return last, nil
		}
	}

	if r.producer == nil {
		if r.producer, err = r.store.client.NewProducer(r.store.producerConfig()); err != nil {
			return last, err
		}
	}

	skipped := false
	err = r.producer.Transact(ctx, func(tx *mq.Transaction) (err error) {
		last, skipped, err = r.sendDue(ctx, tx)
		return err
	})
	if err == nil && skipped {
		r.log.Warn("ticks were missed, and are left out as Config.Missed says", "through", last)
	}
	return last, err
}

// sentByAnother reports whether the ticks that have been due for long enough are sent. It does not wait long for a
// transaction, whose process may be dead.
func (r *runner) sentByAnother(ctx context.Context) (last time.Time, ok bool) {
	asked := time.Now()
	ctx, cancel := context.WithTimeout(ctx, 2*standbyDelay)
	defer cancel()
	stored, _, err := r.store.read(ctx)
	if err != nil || stored == nil {
		return last, false
	}
	r.warnOfNameConflict(stored)
	last = r.resumeAfter(stored)
	return last, !isDueBy(r.schedule.next(last), asked.Add(-standbyDelay))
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

// resumeAfter returns the time after which ticks are still to be sent. If the schedule has changed, its ticks from well
// before this process started do not count as missed. Nor do the decades that the correction of a clock skips.
func (r *runner) resumeAfter(stored *state) time.Time {
	now := time.Now()
	if slowclock.LooksReset(stored.Through.UnixMilli(), now.UnixMilli()) {
		return now.Add(-lateMax / 2)
	}

	started := now.Add(-now.Sub(r.started)) // by the present clock
	if begin := started.Add(-lateMax / 2); stored.Schedule != r.schedule.text && stored.Through.Before(begin) {
		return begin
	}
	return stored.Through
}

// sendDue adds the ticks that are due, and the new state, to a transaction. The state cannot change after it is read:
// whoever wrote it would have fenced this producer.
func (r *runner) sendDue(ctx context.Context, tx *mq.Transaction) (through time.Time, skipped bool, _ error) {
	stored, end, err := r.store.read(ctx)
	if err != nil {
		return through, false, err
	}
	r.warnOfNameConflict(stored)
	var ticks []time.Time
	through = time.Now()
	if stored != nil {
		last := r.resumeAfter(stored)
		ticks, through, skipped = r.schedule.due(last, through, r.cfg.Missed)
		if through.Equal(stored.Through) && stored.Schedule == r.schedule.text { // a change is stored at once: the first tick may be missed
			return last, false, nil
		}
	}

	record := r.store.record(&state{Through: through.UTC(), Schedule: r.schedule.text, Job: r.jobDescription})
	if err := cmp.Or(tx.Send(record), r.producer.Flush(ctx)); err != nil {
		return through, false, err
	}
	if err := checkWritten(record, end, through); err != nil {
		return through, false, err
	}

	messages := make([]*mq.Message, len(ticks))
	for i, tick := range ticks {
		messages[i] = r.message(tick)
	}
	return through, skipped, r.queue.SendIn(tx, messages...)
}

// checkWritten returns an error if the record of a new state must not be committed. The record's offset shows whether
// the log had states beyond end, where reading stopped. Its timestamp shows whether this process's clock is ahead.
func checkWritten(record *mq.Record, end int64, through time.Time) error {
	if record.Offset > end+1 { // one marker may come late, but a state and its marker take two offsets
		return errors.New("the state was read from a broker that no longer leads its partition")
	}
	if ahead := through.Sub(record.Timestamp); ahead > lateMax { // that state would silence all other processes
		return fmt.Errorf("the clock of this process is at least %v ahead of the brokers'", ahead.Truncate(time.Second))
	}
	return nil
}

func (r *runner) message(tick time.Time) *mq.Message {
	m := r.cfg.Message
	m.Headers = append(slices.Clip(m.Headers), mq.Header{Key: headerTick, Value: tick.UTC().AppendFormat(nil, time.RFC3339Nano)})
	return &m
}
