package bench

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

// messageLog is a running service that keeps messages: brokers of a topic that
// is there, empty, with mqPartitions partitions where it knows partitions.
type messageLog interface {
	producer(ctx context.Context) (producer, error)
	// consume reads n messages from the beginning.
	consume(ctx context.Context, n int) error
	Close() error
}

// producer is a client that writes. send and flush are for one goroutine.
type producer interface {
	// send passes a message on; flush tells what became of it.
	send(ctx context.Context, value []byte) error
	// flush returns when everything that was sent has been answered, with an error if any of it has failed.
	flush(ctx context.Context) error
	sendSync(ctx context.Context, value []byte) error
	Close() error
}

// failure keeps an error that a callback was given.
type failure struct{ last atomic.Pointer[error] }

func (f *failure) note(err error) {
	if err != nil {
		f.last.Store(new(err))
	}
}

func (f *failure) err() error {
	if err := f.last.Load(); err != nil {
		return *err
	}
	return nil
}

const (
	mqTopic      = "bench"
	mqPartitions = 6
)

// messageKind starts messageLogs of one kind.
type messageKind struct {
	name  string
	role  Role
	start func(ctx context.Context, env *Env) (messageLog, error)
}

var (
	// Our brokers with our client, in memory or over TCP, and with franz-go.
	oursRF1         = messageKind{name: "vivarium in process", start: startBrokers(brokersOf{rf: 1})}
	oursRF1TCP      = messageKind{name: "vivarium", start: startBrokers(brokersOf{rf: 1, tcp: true})}
	oursRF1Franz    = messageKind{name: "vivarium, franz-go", start: startBrokers(brokersOf{rf: 1, tcp: true, franz: true})}
	oursRF1Disk     = messageKind{name: "vivarium on disk, franz-go", start: startBrokers(brokersOf{rf: 1, tcp: true, franz: true, disk: true})}
	oursRF1Fsync    = messageKind{name: "vivarium, franz-go, fsync", start: startBrokers(brokersOf{rf: 1, tcp: true, franz: true, disk: true, fsync: true})}
	oursRF3         = messageKind{name: "vivarium, R3", start: startBrokers(brokersOf{rf: 3, tcp: true})}
	oursRF3Franz    = messageKind{name: "vivarium, R3, franz-go", start: startBrokers(brokersOf{rf: 3, tcp: true, franz: true})}
	oursRF3Disk     = messageKind{name: "vivarium on disk, R3, franz-go", start: startBrokers(brokersOf{rf: 3, tcp: true, franz: true, disk: true})}
	oursRF3Fsync    = messageKind{name: "vivarium, R3, franz-go, fsync", start: startBrokers(brokersOf{rf: 3, tcp: true, franz: true, disk: true, fsync: true})}
	kfakeInMemory   = messageKind{name: "kfake", role: Peer, start: startKfake(false)}
	kfakeFsync      = messageKind{name: "kfake, fsync", role: Peer, start: startKfake(true)}
	natsR1          = messageKind{name: "NATS", role: Peer, start: startNATS(natsOf{servers: 1})}
	natsR1InProcess = messageKind{name: "NATS in process", role: Peer, start: startNATS(natsOf{servers: 1, inProcess: true})}
	natsR1Fsync     = messageKind{name: "NATS, fsync", role: Peer, start: startNATS(natsOf{servers: 1, disk: true, fsync: true})}
	natsR3          = messageKind{name: "NATS R3", role: Peer, start: startNATS(natsOf{servers: 3, disk: true})}
)

// messageRow is a row in which every kind does the same work.
func messageRow(name, title, unit string, work messageWork, kinds ...messageKind) Row {
	r := Row{Name: name, Title: title, Unit: unit, Lower: unit == "µs" || unit == "MB"}
	for _, k := range kinds {
		r.Subjects = append(r.Subjects, Subject{Name: k.name, Role: k.role, Start: func(ctx context.Context, env *Env) (*Bench, error) {
			l, err := k.start(ctx, env)
			if err != nil {
				return nil, err
			}
			b, err := work(ctx, env, l)
			if err != nil {
				return nil, errors.Join(err, l.Close())
			}
			return b, nil
		}})
	}
	return r
}

func mqRows() []Row {
	const rate = "messages/s"
	return []Row{
		messageRow("mq/async-100B", "produce 100 B, R1, no fsync", rate, produceMany(100), oursRF1, oursRF1TCP,
			oursRF1Franz, oursRF1Disk, kfakeInMemory, natsR1),
		messageRow("mq/async-1KB", "produce 1 KB, R1, no fsync", rate, produceMany(1000), oursRF1Franz, kfakeInMemory, natsR1),
		messageRow("mq/async-100B-R3", "produce 100 B, R3", rate, produceMany(100), oursRF3, oursRF3Franz,
			oursRF3Disk, oursRF3Fsync, natsR3),
		messageRow("mq/consume-100B", "consume 100 B, R1", rate, consumeAll(100), oursRF1, oursRF1TCP,
			oursRF1Franz, kfakeInMemory, natsR1),
		messageRow("mq/consume-1KB", "consume 1 KB, R1", rate, consumeAll(1000), oursRF1Franz, kfakeInMemory, natsR1),
		messageRow("mq/sync", "produce 100 B one by one, R1, p50", "µs", produceOneByOne, oursRF1,
			oursRF1TCP, oursRF1Franz,
			kfakeInMemory, natsR1, natsR1InProcess),
		messageRow("mq/sync-R3", "produce 100 B one by one, R3, p50", "µs", produceOneByOne, oursRF3, oursRF3Franz, natsR3),
		messageRow("mq/sync-fsync", "produce 100 B one by one, R1, fsync, p50", "µs", produceOneByOne, oursRF1Fsync, kfakeFsync, natsR1Fsync),
		messageRow("mq/sync-R3-fsync", "produce 100 B one by one, R3 (kfake: R1), fsync, p50", "µs", produceOneByOne, oursRF3Fsync, kfakeFsync),
	}
}

// messageWork makes a workload's Bench of a messageLog. Its Close closes that.
type messageWork func(ctx context.Context, env *Env, l messageLog) (*Bench, error)

// produceMany sends from one goroutine without waiting, until everything that
// was sent is acknowledged.
func produceMany(size int) messageWork {
	return func(ctx context.Context, env *Env, l messageLog) (*Bench, error) {
		p, err := warmProducer(ctx, l, payload(size))
		if err != nil {
			return nil, err
		}
		backMemory(4 * env.BytesMax)
		run := func(ctx context.Context) (float64, error) {
			left := env.BytesMax
			begin, seconds := time.Now(), env.stopwatch()
			n, err := sendAll(ctx, p, payload(size), func(n int) bool { return time.Since(begin) < env.Dur && int64(n*size) < left })
			return float64(n) / seconds(), err
		}
		return &Bench{Run: run, Close: func() error { return errors.Join(p.Close(), l.Close()) }}, nil
	}
}

// sendAll sends a message again and again, as long as more says so, and waits
// for the acknowledgements.
func sendAll(ctx context.Context, p producer, value []byte, more func(n int) bool) (n int, err error) {
	for more(n) {
		for range 64 {
			if err := p.send(ctx, value); err != nil {
				return n, fmt.Errorf("message %d: %w", n, err)
			}
			n++
		}
	}
	return n, p.flush(ctx)
}

// consumeAll reads what was produced before, again and again with a new client.
func consumeAll(size int) messageWork {
	return func(ctx context.Context, env *Env, l messageLog) (*Bench, error) {
		p, err := warmProducer(ctx, l, payload(size))
		if err != nil {
			return nil, err
		}
		n, err := sendAll(ctx, p, payload(size), func(n int) bool { return int64(n*size) < env.BytesMax })
		if err = errors.Join(err, p.Close()); err != nil {
			return nil, err
		}
		if err := l.consume(ctx, n+1); err != nil { // the heap grows to its working size
			return nil, err
		}
		run := func(ctx context.Context) (float64, error) {
			return rate(env, 1, func() (int, bool, error) {
				return n + 1, true, l.consume(ctx, n+1) // and the one that warmed up
			})
		}
		return &Bench{Run: run, Close: l.Close}, nil
	}
}

func produceOneByOne(ctx context.Context, env *Env, l messageLog) (*Bench, error) {
	value := payload(recordBytes)
	p, err := warmProducer(ctx, l, value)
	if err != nil {
		return nil, err
	}
	run := func(ctx context.Context) (float64, error) {
		return latency(env.Dur, func(int) error { return p.sendSync(ctx, value) })
	}
	return &Bench{Run: run, Close: func() error { return errors.Join(p.Close(), l.Close()) }}, nil
}

// warmProducer is a producer that has sent one message.
func warmProducer(ctx context.Context, l messageLog, value []byte) (producer, error) {
	p, err := l.producer(ctx)
	if err != nil {
		return nil, err
	}
	if err := p.sendSync(ctx, value); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}
