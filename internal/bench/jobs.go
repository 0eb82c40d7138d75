package bench

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/internal/bench/replica"
	"github.com/vivarium-go/vivarium/mq"
)

const (
	jobBytes    = 200
	jobHandlers = 16
	// hundredQueuesLonger is the Row.Longer of 100 queues, each of which gets few jobs in a second.
	hundredQueuesLonger = 3
)

// jobRows measure the README's first program: senders wait for each job, while handlers that do nothing are running.
func jobRows() []Row {
	bare := []Subject{
		{Name: "a bare write and sync", Role: Ceiling, Start: startBareSyncs},
		{Name: "two files at once", Role: Ceiling, Start: startTwoBareSyncs},
	}
	return []Row{
		{Name: "jobs/senders-1", Title: "jobs on disk from one sender", Unit: "jobs/s", Subjects: append(jobLoad{senders: 1, queues: 1}.subjects(), bare...)},
		{Name: "jobs/senders-64", Title: "jobs on disk from 64 senders", Unit: "jobs/s", Subjects: jobLoad{senders: 64, queues: 1}.subjects()},
		{Name: "jobs/queues-10", Title: "jobs on disk from 64 senders, in 10 queues", Unit: "jobs/s", Subjects: jobLoad{senders: 64, queues: 10}.subjects()},
		{
			Name: "jobs/queues-100", Title: "jobs on disk from 64 senders, in 100 queues", Unit: "jobs/s",
			Longer: hundredQueuesLonger, Subjects: jobLoad{senders: 64, queues: 100}.subjects(),
		},
		{
			Name: "jobs/p99-64", Title: "from one of 64 senders to the handler, p99", Unit: "µs",
			Lower: true, Subjects: jobLoad{senders: 64, queues: 1, p99: true}.subjects(),
		},
	}
}

// jobQueue is a number of queues on disk whose handlers are running.
type jobQueue struct {
	send  func(ctx context.Context, queue int, job []byte) error
	close func() error
}

// openJobQueue starts a jobQueue on an empty directory.
type openJobQueue func(ctx context.Context, env *Env, queues int, handle func(job []byte)) (*jobQueue, error)

// jobLoad is a workload. Its figure is the rate until the last job is handled, or the p99 of the jobs' delays.
type jobLoad struct {
	senders int
	queues  int // each job goes to a random one
	p99     bool
}

func (l jobLoad) subjects() []Subject {
	subjects := []Subject{
		{Name: "vivarium", Role: Ours, Start: l.start(openOurJobs)},
		{Name: "JetStream synced", Role: Peer, Start: l.start(openJetStreamJobs(true))},
		{Name: "JetStream not synced", Role: Peer, Start: l.start(openJetStreamJobs(false))},
	}
	if l.queues == 1 {
		subjects = append(subjects, Subject{Name: "River on SQLite", Role: Peer, Start: l.start(openRiverJobs)})
	}
	return subjects
}

func (l jobLoad) start(open openJobQueue) func(context.Context, *Env) (*Bench, error) {
	return func(ctx context.Context, env *Env) (*Bench, error) {
		delays := &jobDelays{template: payload(jobBytes), began: time.Now(), handled: make(chan struct{}, 1)}
		queue, err := open(ctx, env, l.queues, delays.handle)
		if err != nil {
			return nil, err
		}

		// A queue's first job creates files and waits for the receiver, so it is not measured.
		for i := range l.queues {
			if err := queue.send(ctx, i, delays.newJob()); err != nil {
				return nil, errors.Join(err, queue.close())
			}
		}
		if _, err := delays.take(ctx); err != nil {
			return nil, errors.Join(err, queue.close())
		}
		return &Bench{Close: queue.close, Run: func(ctx context.Context) (float64, error) { return l.run(ctx, env, queue, delays) }}, nil
	}
}

func (l jobLoad) run(ctx context.Context, env *Env, queue *jobQueue, delays *jobDelays) (float64, error) {
	seconds := env.stopwatch()
	_, err := together(ctx, env, l.senders, func(ctx context.Context, _, _ int) error {
		return queue.send(ctx, rand.IntN(l.queues), delays.newJob())
	})
	if err != nil {
		return 0, err
	}
	all, err := delays.take(ctx)
	if err != nil {
		return 0, err
	}

	if !l.p99 {
		return float64(len(all)) / seconds(), nil
	}
	slices.Sort(all)
	return micros(all[len(all)*99/100]), nil
}

// jobDelays collects the times from the call of send to the handler. Each job carries the time of its sending.
type jobDelays struct {
	template []byte
	began    time.Time
	pending  atomic.Int64
	handled  chan struct{}

	mu     sync.Mutex
	delays []time.Duration
}

func (d *jobDelays) newJob() []byte {
	d.pending.Add(1)
	job := slices.Clone(d.template)
	binary.BigEndian.PutUint64(job, uint64(time.Since(d.began)))
	return job
}

func (d *jobDelays) handle(job []byte) {
	delay := time.Since(d.began) - time.Duration(binary.BigEndian.Uint64(job))
	d.mu.Lock()
	d.delays = append(d.delays, delay)
	d.mu.Unlock()
	if d.pending.Add(-1) == 0 {
		wake.Up(d.handled)
	}
}

// take waits until all jobs are handled, and returns the delays since its last call.
func (d *jobDelays) take(ctx context.Context) ([]time.Duration, error) {
	for d.pending.Load() > 0 {
		if !wake.Wait(ctx, d.handled) {
			return nil, fmt.Errorf("%d jobs are not handled: %w", d.pending.Load(), ctx.Err())
		}
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	all := d.delays
	d.delays = nil
	return all, nil
}

func startBareSyncs(_ context.Context, env *Env) (*Bench, error) {
	dir, remove, err := env.TempDir()
	if err != nil {
		return nil, err
	}
	log, err := openRaw(dir, walOptions{durable: true})
	if err != nil {
		return nil, errors.Join(err, remove())
	}

	job := payload(jobBytes)
	return &Bench{
		Run: func(ctx context.Context) (float64, error) {
			return together(ctx, env, 1, func(context.Context, int, int) error { return log.Put(job) })
		},
		Close: func() error { return errors.Join(log.Close(), remove()) },
	}, nil
}

// startTwoBareSyncs measures bare syncs while another file is synced too, as a queue syncs both its jobs and
// its handlers' verdicts on them.
func startTwoBareSyncs(ctx context.Context, env *Env) (*Bench, error) {
	jobs, err := startBareSyncs(ctx, env)
	if err != nil {
		return nil, err
	}
	verdicts, err := startBareSyncs(ctx, env)
	if err != nil {
		return nil, errors.Join(err, jobs.Close())
	}

	return &Bench{
		Run: func(ctx context.Context) (float64, error) {
			other := make(chan error, 1)
			go func() {
				_, err := verdicts.Run(ctx)
				other <- err
			}()
			rate, err := jobs.Run(ctx)
			return rate, errors.Join(err, <-other)
		},
		Close: func() error { return errors.Join(jobs.Close(), verdicts.Close()) },
	}, nil
}

func openOurJobs(ctx context.Context, env *Env, queues int, handle func([]byte)) (*jobQueue, error) {
	dir, remove, err := env.TempDir()
	if err != nil {
		return nil, err
	}
	client, err := mq.Open(ctx, "file:"+dir)
	if err != nil {
		return nil, errors.Join(err, remove())
	}

	ctx, stop := context.WithCancel(ctx)
	var receivers errgroup.Group
	closeAll := func() error {
		stop()
		return errors.Join(receivers.Wait(), client.Close(), remove())
	}
	var jobs []*mq.Queue
	for _, name := range replica.Names(queues) {
		cfg := mq.JobQueue(name)
		cfg.Concurrency = jobHandlers
		q, err := client.NewQueue(cfg)
		if err != nil {
			return nil, errors.Join(err, closeAll())
		}
		if err := q.Declare(ctx); err != nil { // first, since the number of replicas decides where a new log is stored
			return nil, errors.Join(err, closeAll())
		}
		jobs = append(jobs, q)
		receivers.Go(func() error {
			return q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
				handle(m.Value)
				return nil
			})
		})
	}
	return &jobQueue{
		send:  func(ctx context.Context, i int, job []byte) error { return jobs[i].Send(ctx, &mq.Message{Value: job}) },
		close: closeAll,
	}, nil
}

func openJetStreamJobs(synced bool) openJobQueue {
	return func(ctx context.Context, env *Env, queues int, handle func([]byte)) (*jobQueue, error) {
		servers, err := startNATS(natsOf{servers: 1, inProcess: true, noPort: true, disk: true, fsync: synced, workQueue: true})(ctx, env)
		if err != nil {
			return nil, err
		}
		bus := &natsBus{natsServers: servers.(*natsServers)}
		bus.conn, bus.js, err = bus.connect()
		if err != nil {
			return nil, errors.Join(err, servers.Close())
		}

		var handlers sync.WaitGroup
		ctx, stop := context.WithCancel(ctx)
		closeAll := func() error {
			stop()
			handlers.Wait()
			return bus.Close()
		}
		names := replica.Names(queues)
		for _, name := range names {
			receiver, err := consumeWorkQueue(ctx, bus.js, name, drain{workers: jobHandlers}.spread(ctx, &handlers, func(m jetstream.Msg) {
				handle(m.Data())
				_ = m.Ack() // the job would only be redelivered
			}))
			if err != nil {
				return nil, errors.Join(err, closeAll())
			}
			bus.stops = append(bus.stops, receiver.Stop)
		}
		return &jobQueue{
			send: func(ctx context.Context, i int, job []byte) error {
				_, err := bus.js.Publish(ctx, names[i], job)
				return err
			},
			close: closeAll,
		}, nil
	}
}

// consumeWorkQueue creates a work queue in files, and starts its consumer.
func consumeWorkQueue(ctx context.Context, js jetstream.JetStream, name string, handle jetstream.MessageHandler) (jetstream.ConsumeContext, error) {
	stream, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Retention: jetstream.WorkQueuePolicy})
	if err != nil {
		return nil, err
	}
	consumer, err := stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: name})
	if err != nil {
		return nil, err
	}
	return consumer.Consume(handle)
}
