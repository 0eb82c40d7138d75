package bench

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// turnRows returns the benchmarks of a queue whose keys take turns, each at a usual size and at a hundred times that.
// The sizes hold from an Env.Dur of one second on, and are smaller below.
func turnRows() (rows []Row) {
	add := func(name, title, unit string, load tenantLoad, measure tenantMeasure) {
		plain := load
		plain.plain = true
		row := Row{
			Name:  fmt.Sprintf("turns/%s-%d-of-%d", name, load.jobs, load.tenants),
			Title: fmt.Sprintf("%s; jobs: %d, tenants: %d", title, load.jobs, load.tenants), Unit: unit, Lower: true, Durs: 60,
			Subjects: []Subject{{Name: "TurnsByKey", Role: Ours, Start: load.starter(measure)}},
		}
		if name == "cost" {
			row.Subjects = append(row.Subjects, Subject{Name: "plain queue", Role: Ceiling, Start: plain.starter(measure)})
		}
		rows = append(rows, row)
	}

	for _, times := range []int{1, 100} {
		jobs := 10_000 * times
		add("cost", "processor time of an empty job", "µs", tenantLoad{jobs: jobs, tenants: 100, partitions: 1}, jobCost)
		add("cost", "processor time of an empty job", "µs", tenantLoad{jobs: jobs, tenants: jobs / 10, partitions: 4}, jobCost)
		for _, tenants := range []int{1, 100} {
			load := tenantLoad{jobs: jobs, tenants: tenants, partitions: 1}
			add("wait", "a new tenant's wait among jobs of 100 ms", "ms", load, newTenantWait)
			add("heap", "heap of the receiver and the leader", "MB", load, tenantHeap)
		}
	}
	return rows
}

// tenantLoad is a backlog on disk, in which each tenant's jobs follow one another.
type tenantLoad struct {
	jobs, tenants, partitions int
	plain                     bool // the queue has no turns
}

type tenantMeasure func(ctx context.Context, q *mq.Queue, jobs int) (float64, error)

func (l tenantLoad) starter(measure tenantMeasure) func(context.Context, *Env) (*Bench, error) {
	return func(ctx context.Context, env *Env) (*Bench, error) {
		o, err := startCluster(ctx, env, brokersOf{rf: 1, disk: true, fsync: true})
		if err != nil {
			return nil, err
		}
		jobs := max(int(float64(l.jobs)*min(env.Dur.Seconds(), 1)), 1)
		q, err := l.fill(ctx, o.client, jobs)
		if err != nil {
			return nil, errors.Join(err, o.Close())
		}
		return &Bench{Close: o.Close, Run: func(ctx context.Context) (float64, error) { return measure(ctx, q, jobs) }}, nil
	}
}

func (l tenantLoad) fill(ctx context.Context, client *mq.Client, jobs int) (*mq.Queue, error) {
	if err := client.CreateTopic(ctx, mq.TopicSpec{Name: mqTopic, Partitions: l.partitions}); err != nil {
		return nil, err
	}
	q, err := client.NewQueue(mq.QueueConfig{Name: mqTopic, Concurrency: 8, TurnsByKey: !l.plain})
	if err != nil {
		return nil, err
	}

	value := payload(recordBytes)
	var batch []*mq.Message
	for i := range jobs {
		batch = append(batch, &mq.Message{Key: []byte(strconv.Itoa(i / (l.jobs / l.tenants))), Value: value})
		if len(batch) < 1000 && i < jobs-1 {
			continue
		}
		if err := q.Send(ctx, batch...); err != nil {
			return nil, err
		}
		batch = nil
	}
	return q, nil
}

// receiveDuring runs a receiver while during runs. The context of during ends if the receiver fails.
func receiveDuring(ctx context.Context, q *mq.Queue, handle func(context.Context, *mq.Message) error, during func(context.Context) error) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() {
		ended <- q.Receive(ctx, handle)
		stop()
	}()
	err := during(ctx)
	stop()
	return errors.Join(<-ended, err)
}

func awaitSignal(ctx context.Context, signal <-chan struct{}) error {
	select {
	case <-signal:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func jobCost(ctx context.Context, q *mq.Queue, jobs int) (float64, error) {
	var handled atomic.Int64
	last := make(chan struct{})
	began := ownSeconds()
	err := receiveDuring(ctx, q, func(context.Context, *mq.Message) error {
		if handled.Add(1) == int64(jobs) {
			close(last)
		}
		return nil
	}, func(ctx context.Context) error { return awaitSignal(ctx, last) })
	return max(ownSeconds()-began, 1e-6) * 1e6 / float64(jobs), err
}

const (
	slowJob   = 100 * time.Millisecond
	newTenant = "new"
)

// whileBusy calls during once the handlers run slow jobs. The start of a job of newTenant sends to started.
func whileBusy(ctx context.Context, q *mq.Queue, during func(ctx context.Context, started <-chan struct{}) error) error {
	busy, started := make(chan struct{}, 1), make(chan struct{}, 1)
	return receiveDuring(ctx, q, func(ctx context.Context, m *mq.Message) error {
		signal := busy
		if string(m.Key) == newTenant {
			signal = started
		}
		select {
		case signal <- struct{}{}:
		default:
		}
		return retry.Sleep(ctx, slowJob)
	}, func(ctx context.Context) error {
		if err := awaitSignal(ctx, busy); err != nil {
			return err
		}
		return during(ctx, started)
	})
}

func newTenantWait(ctx context.Context, q *mq.Queue, _ int) (millis float64, _ error) {
	err := whileBusy(ctx, q, func(ctx context.Context, started <-chan struct{}) error {
		sent := time.Now()
		if err := q.Send(ctx, &mq.Message{Key: []byte(newTenant)}); err != nil {
			return err
		}
		err := awaitSignal(ctx, started)
		millis = time.Since(sent).Seconds() * 1000
		return err
	})
	return millis, err
}

// liveHeapMB returns the size of the heap without its garbage.
func liveHeapMB() float64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC() // the first collection only moves pooled buffers aside
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc) / 1e6
}

func tenantHeap(ctx context.Context, q *mq.Queue, _ int) (grown float64, _ error) {
	before := liveHeapMB()
	err := whileBusy(ctx, q, func(context.Context, <-chan struct{}) error {
		grown = max(liveHeapMB()-before, 0.01)
		return nil
	})
	return grown, err
}
