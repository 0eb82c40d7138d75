package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// queueKinds are job queues, on file: except for the console's.
var queueKinds = []Kind{
	{Name: "declared-queues", N: 10, Each: "queue", try: onDisk(declareQueues)},
	{Name: "busy-queues", N: 10, Each: "job", try: onDisk(loadQueues)},
	{Name: "cancel-beside-dead-letters", N: 3000, Each: "Cancel", try: onDisk(cancelFinishedJob)},
	{Name: "find-id-bytes", N: 500_000, Each: "Find", try: onDisk(findLongID)},
	{Name: "open-delayed-jobs", N: 10_000, try: reopenWithDelayedJobs},
	{Name: "plain-jobs", N: 10_000, Each: "job", try: onDisk(passJobs(0))},
	{Name: "randomly-delayed-jobs", N: 10_000, Each: "job", try: onDisk(passJobs(time.Second))},
	{Name: "schedules", N: 10_000, Virtual: true, try: onDisk(tickSchedules)},
	{Name: "console-queue-page", N: 10_000, Each: "view", try: underMqtest(viewLongQueue)},
}

// clientSteps is a trial on a client of mq.Open.
type clientSteps func(ctx context.Context, client *mq.Client, n int, cost *Cost) error

// withClient runs use on a new client that logs nothing.
func withClient(ctx context.Context, address string, use func(*mq.Client) error) error {
	client, err := mq.OpenWith(ctx, address, mq.ClientConfig{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	return errors.Join(use(client), client.Close())
}

// inTempDir passes use the address of an empty directory.
func inTempDir(use func(address string) error) error {
	dir, err := os.MkdirTemp("", "vivarium-grow-")
	if err != nil {
		return err
	}
	return errors.Join(use("file:"+dir), os.RemoveAll(dir))
}

func onDisk(steps clientSteps) trial {
	return func(ctx context.Context, n int, cost *Cost) error {
		return inTempDir(func(address string) error {
			return withClient(ctx, address, func(client *mq.Client) error { return steps(ctx, client, n, cost) })
		})
	}
}

func declareJobQueue(ctx context.Context, client *mq.Client, name string) (*mq.Queue, error) {
	q, err := client.NewQueue(mq.JobQueue(name))
	if err != nil {
		return nil, err
	}
	return q, q.Declare(ctx)
}

type jobHandler = func(context.Context, *mq.Message) error

// startReceiver declares a job queue, and handles its jobs until the client closes.
func startReceiver(ctx context.Context, client *mq.Client, name string, handle jobHandler) (*mq.Queue, error) {
	q, err := declareJobQueue(ctx, client, name)
	if err != nil {
		return nil, err
	}
	client.Go(func(ctx context.Context) error { return q.Receive(ctx, handle) })
	return q, nil
}

// signalJobs returns a handler that signals each job.
func signalJobs(handled chan struct{}) jobHandler {
	return func(context.Context, *mq.Message) error {
		wake.Up(handled)
		return nil
	}
}

// countJobs returns a handler that signals done at the nth job.
func countJobs(n int, done chan struct{}) jobHandler {
	var handled atomic.Int64
	return func(context.Context, *mq.Message) error {
		if handled.Add(1) == int64(n) {
			wake.Up(done)
		}
		return nil
	}
}

// sendJobs sends n jobs, a hundred at a time. Their delays are spread evenly over a span that begins at delay.
func sendJobs(ctx context.Context, q *mq.Queue, n int, delay, span time.Duration) error {
	random := rand.New(rand.NewPCG(1, 1))
	value := payload(jobBytes)
	for left := n; left > 0; left -= 100 {
		jobs := make([]*mq.Message, min(left, 100))
		for i := range jobs {
			jobs[i] = &mq.Message{Value: value, Delay: delay + time.Duration(random.Float64()*float64(span))}
		}
		if err := q.Send(ctx, jobs...); err != nil {
			return err
		}
	}
	return nil
}

// awaitInfo waits until a queue's counts satisfy a condition.
func awaitInfo(ctx context.Context, q *mq.Queue, reached func(mq.QueueInfo) bool) error {
	for {
		info, err := q.Info(ctx)
		if err != nil || reached(info) {
			return err
		}
		if err := retry.Sleep(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
}

func declareQueues(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
	return cost.measure(n, func(i int) error {
		_, err := declareJobQueue(ctx, client, fmt.Sprint("q", i))
		return err
	})
}

// loadQueues has 64 senders send one job at a time, to n queues in turn.
func loadQueues(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
	const senders, rounds = 64, 5
	jobs := senders * rounds * n
	done := make(chan struct{}, 1)
	handle := countJobs(jobs, done)
	queues := make([]*mq.Queue, n)
	for i := range queues {
		q, err := startReceiver(ctx, client, fmt.Sprint("q", i), handle)
		if err != nil {
			return err
		}
		queues[i] = q
	}

	value := payload(jobBytes)
	defer cost.share(jobs)
	return cost.measure(1, func(int) error {
		var sending errgroup.Group
		for sender := range senders {
			sending.Go(func() error {
				for i := range rounds * n {
					if err := queues[(sender+i)%n].Send(ctx, &mq.Message{Value: value}); err != nil {
						return err
					}
				}
				return nil
			})
		}
		if err := sending.Wait(); err != nil {
			return err
		}
		return awaitSignal(ctx, done)
	})
}

func cancelFinishedJob(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
	q, err := startReceiver(ctx, client, "jobs", func(context.Context, *mq.Message) error {
		return mq.Reject(errors.New("no such mailbox"))
	})
	if err != nil {
		return err
	}
	if err := sendJobs(ctx, q, n, 0, 0); err != nil {
		return err
	}
	if err := awaitInfo(ctx, q, func(info mq.QueueInfo) bool { return info.Dead == int64(n) }); err != nil {
		return err
	}
	return cost.measure(100, func(int) error {
		if _, err := q.Cancel(ctx, "finished"); !errors.Is(err, mq.ErrNoMessage) {
			return errors.Join(errors.New("want ErrNoMessage"), err)
		}
		return nil
	})
}

// findLongID looks for an ID of n bytes. A refusal counts as a result.
func findLongID(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
	q, err := declareJobQueue(ctx, client, "jobs")
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	id := strings.Repeat("a", n)
	return cost.measure(10, func(int) error {
		for m := range q.Find(ctx, id) {
			if m != nil {
				return errors.New("an empty queue has a message")
			}
		}
		return ctx.Err()
	})
}

// reopenWithDelayedJobs measures a start, until the queue has counted its n delayed jobs.
func reopenWithDelayedJobs(ctx context.Context, n int, cost *Cost) error {
	withQueue := func(address string, use func(*mq.Queue) error) error {
		return withClient(ctx, address, func(client *mq.Client) error {
			q, err := declareJobQueue(ctx, client, "jobs")
			if err != nil {
				return err
			}
			return use(q)
		})
	}
	return inTempDir(func(address string) error {
		if err := withQueue(address, func(q *mq.Queue) error { return sendJobs(ctx, q, n, time.Hour, 0) }); err != nil {
			return err
		}
		return cost.measure(1, func(int) error {
			return withQueue(address, func(q *mq.Queue) error {
				return awaitInfo(ctx, q, func(info mq.QueueInfo) bool { return info.Delayed == int64(n) })
			})
		})
	})
}

// passJobs sends and handles jobs with random delays below delayMax.
func passJobs(delayMax time.Duration) clientSteps {
	return func(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
		done := make(chan struct{}, 1)
		q, err := startReceiver(ctx, client, "jobs", countJobs(n, done))
		if err != nil {
			return err
		}
		defer cost.share(n)
		return cost.measure(1, func(int) error {
			if err := sendJobs(ctx, q, n, 0, delayMax); err != nil {
				return err
			}
			return awaitSignal(ctx, done)
		})
	}
}

// tickSchedules stores n schedules, and measures two ticks of each, until their jobs are handled.
func tickSchedules(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
	const ticks = 2
	done := make(chan struct{}, 1)
	q, err := startReceiver(ctx, client, "jobs", countJobs(ticks*n, done))
	if err != nil {
		return err
	}
	if err := retry.Sleep(ctx, time.Second); err != nil { // virtual time starts at a tick
		return err
	}

	everyMinute := &mq.Schedule{Cron: "* * * * *", Zone: "Europe/Berlin"}
	schedules := make([]*mq.Message, n)
	for i := range schedules {
		schedules[i] = &mq.Message{ID: fmt.Sprint("tenant", i), Value: payload(jobBytes), Repeat: everyMinute}
	}
	for some := range slices.Chunk(schedules, 100) {
		if err := q.Send(ctx, some...); err != nil {
			return err
		}
	}
	return cost.measure(1, func(int) error { return awaitSignal(ctx, done) })
}

// viewLongQueue loads the details of a queue's page, as an open page does each second.
func viewLongQueue(ctx context.Context, c *mqtest.Cluster, client *mq.Client, n int, cost *Cost) error {
	q, err := declareJobQueue(ctx, client, "jobs")
	if err != nil {
		return err
	}
	if err := errors.Join(sendJobs(ctx, q, n, 0, 0), sendJobs(ctx, q, n, time.Hour, 0)); err != nil {
		return err
	}
	const password = "the console listens on no port"
	pages, err := console.New(console.Config{Cluster: c.Cluster, Password: password})
	if err != nil {
		return err
	}
	defer pages.Close()

	view := func(int) error {
		ctx, leave := context.WithCancel(ctx)
		defer leave()
		page := &queuePage{ResponseRecorder: httptest.NewRecorder(), leave: leave}
		request := httptest.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/api/watch?view=queue&name=jobs", nil)
		request.SetBasicAuth("viewer", password)
		pages.ServeHTTP(page, request)
		if !page.has("detail") {
			return fmt.Errorf("the page shows no queue: %s", page.Body)
		}
		return nil
	}
	if err := view(0); err != nil { // the first view makes the brokers index the queue
		return err
	}
	return cost.measure(5, view)
}

// queuePage is a viewer that leaves when the queue's details have come, or a problem.
type queuePage struct {
	*httptest.ResponseRecorder
	leave context.CancelFunc
}

func (p *queuePage) has(row string) bool { return bytes.Contains(p.Body.Bytes(), []byte(`"`+row+`":`)) }

// Flush is called after each event.
func (p *queuePage) Flush() {
	if p.has("detail") || p.has("problem") {
		p.leave()
	}
}
