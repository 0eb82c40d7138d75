package bench

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/results"
)

// nameRows returns the benchmarks of calls that name a job by its ID, each at a usual size and at a hundred times that.
// The sizes hold from an Env.Dur of one second on, and are smaller below.
func nameRows() (rows []Row) {
	for _, kind := range []struct {
		name, title, unit string
		usual             int
		measure           func(context.Context, *namedJobs) (float64, error)
	}{
		{"replace", "processor time of moving one delayed job", "µs", 10_000, replaceCost},
		{"heap", "heap of the leader after all names were set twice", "MB", 10_000, namesHeap},
		{"heap-after", "heap that is left when all named jobs have run", "MB", 10_000, heapAfterRuns},
		{"cancel", "processor time of cancelling one delayed job", "µs", 10_000, cancelCost},
		{"find", "processor time of finding one waiting job", "µs", 10_000, findCost},
		{"get", "processor time of results.Get for one waiting job", "µs", 10_000, getCost},
		{"result", "processor time of a job that stores a result", "µs", 1000, resultCost},
	} {
		for _, jobs := range []int{kind.usual, 100 * kind.usual} {
			rows = append(rows, Row{
				Name: fmt.Sprintf("ids/%s-%d", kind.name, jobs), Title: fmt.Sprintf("%s; jobs: %d", kind.title, jobs), Unit: kind.unit, Lower: true, Durs: 60,
				Subjects: []Subject{{Name: "vivarium", Role: Ours, Start: namedJobsStarter(jobs, kind.measure)}},
			})
		}
	}
	return rows
}

// namedJobs is a queue on disk, for jobs whose IDs count from 0.
type namedJobs struct {
	client *mq.Client
	queue  *mq.Queue
	count  int
}

func namedJobsStarter(count int, measure func(context.Context, *namedJobs) (float64, error)) func(context.Context, *Env) (*Bench, error) {
	return func(ctx context.Context, env *Env) (*Bench, error) {
		o, err := startCluster(ctx, env, brokersOf{rf: 1, disk: true, fsync: true})
		if err != nil {
			return nil, err
		}
		queue, err := o.client.NewQueue(mq.QueueConfig{Name: mqTopic, Concurrency: 64})
		if err != nil {
			return nil, errors.Join(err, o.Close())
		}
		if err := queue.Declare(ctx); err != nil {
			return nil, errors.Join(err, o.Close())
		}
		jobs := &namedJobs{o.client, queue, max(int(float64(count)*min(env.Dur.Seconds(), 1)), 1)}
		return &Bench{Close: o.Close, Run: func(ctx context.Context) (float64, error) { return measure(ctx, jobs) }}, nil
	}
}

func timerJob(id string) *mq.Message {
	return &mq.Message{ID: id, Replace: true, Delay: 24 * time.Hour}
}
func waitingJob(id string) *mq.Message { return &mq.Message{ID: id} }

// sendAll sends a job for each ID.
func (j *namedJobs) sendAll(ctx context.Context, job func(id string) *mq.Message) error {
	var batch []*mq.Message
	for i := range j.count {
		batch = append(batch, job(strconv.Itoa(i)))
		if len(batch) < 1000 && i < j.count-1 {
			continue
		}
		if err := j.queue.Send(ctx, batch...); err != nil {
			return err
		}
		batch = nil
	}
	return nil
}

// costAmong sends all jobs, and returns the mean microseconds of a call for some of their IDs. It leaves out the first
// call, which builds the index.
func (j *namedJobs) costAmong(ctx context.Context, job func(id string) *mq.Message, call func(id string) error) (float64, error) {
	if err := j.sendAll(ctx, job); err != nil {
		return 0, err
	}
	if err := call("0"); err != nil {
		return 0, err
	}
	liveHeapMB() // collects the garbage of the preparation

	calls := min(1000, j.count-1)
	began := ownSeconds()
	for i := range calls {
		if err := call(strconv.Itoa(1 + i*(j.count-1)/calls)); err != nil {
			return 0, err
		}
	}
	return max(ownSeconds()-began, 1e-6) * 1e6 / float64(max(calls, 1)), nil
}

func replaceCost(ctx context.Context, j *namedJobs) (float64, error) {
	return j.costAmong(ctx, timerJob, func(id string) error { return j.queue.Send(ctx, timerJob(id)) })
}

func cancelCost(ctx context.Context, j *namedJobs) (float64, error) {
	return j.costAmong(ctx, timerJob, func(id string) error {
		_, err := j.queue.Cancel(ctx, id)
		return err
	})
}

func findCost(ctx context.Context, j *namedJobs) (float64, error) {
	return j.costAmong(ctx, waitingJob, func(id string) error {
		result := mq.ErrNoMessage
		for _, err := range j.queue.Find(ctx, id) {
			result = err
		}
		return result
	})
}

func getCost(ctx context.Context, j *namedJobs) (float64, error) {
	store, err := results.Open[int, string](ctx, j.client, j.queue, time.Hour)
	if err != nil {
		return 0, err
	}
	defer store.Close()
	return j.costAmong(ctx, waitingJob, func(id string) error {
		_, err := store.Get(ctx, id)
		return err
	})
}

func resultCost(ctx context.Context, j *namedJobs) (float64, error) {
	store, err := results.Open[int, string](ctx, j.client, j.queue, time.Hour)
	if err != nil {
		return 0, err
	}
	defer store.Close()
	if err := j.sendAll(ctx, waitingJob); err != nil {
		return 0, err
	}

	began := ownSeconds()
	handle := store.Handler(func(context.Context, *results.Job[int]) (string, error) { return "done", nil })
	err = receiveDuring(ctx, j.queue, handle, func(ctx context.Context) error {
		_, err := store.Wait(ctx, strconv.Itoa(j.count-1))
		return err
	})
	return max(ownSeconds()-began, 1e-6) * 1e6 / float64(j.count), err
}

func namesHeap(ctx context.Context, j *namedJobs) (float64, error) {
	before := liveHeapMB()
	for range 2 {
		if err := j.sendAll(ctx, timerJob); err != nil {
			return 0, err
		}
	}
	// The leader frees the replaced jobs when it next trims its log.
	err := retry.Sleep(ctx, time.Duration(j.count)*5*time.Microsecond)
	return max(liveHeapMB()-before, 0.01), err
}

func heapAfterRuns(ctx context.Context, j *namedJobs) (float64, error) {
	before := liveHeapMB()
	pause := time.Duration(j.count) * 5 * time.Microsecond // about as long as the sending
	if err := j.sendAll(ctx, func(id string) *mq.Message { return &mq.Message{ID: id, Replace: true, Delay: pause} }); err != nil {
		return 0, err
	}

	var handled atomic.Int64
	last := make(chan struct{})
	err := receiveDuring(ctx, j.queue, func(context.Context, *mq.Message) error {
		if handled.Add(1) == int64(j.count) {
			close(last)
		}
		return nil
	}, func(ctx context.Context) error { return errors.Join(awaitSignal(ctx, last), retry.Sleep(ctx, pause)) })
	return max(liveHeapMB()-before, 0.01), err
}
