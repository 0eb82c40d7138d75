package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// manyQueueRows measures how the cost of a queue depends on the number of other queues. Each measurement gets n, the
// number of queues: one for each millisecond of Env.Dur, up to the 1,000 that the titles assume.
func manyQueueRows() []Row {
	type measure = func(ctx context.Context, f *fleet, n int) (float64, error)
	subject := func(name string, role Role, of brokersOf, oneTopic bool, m measure) Subject {
		return Subject{Name: name, Role: role, Start: func(ctx context.Context, env *Env) (*Bench, error) {
			f, err := startFleet(ctx, env, of, oneTopic)
			if err != nil {
				return nil, err
			}
			n := int(min(max(env.Dur.Milliseconds(), 5), 1000))
			return &Bench{Close: f.Close, Run: func(ctx context.Context) (float64, error) { return m(ctx, f, n) }}, nil
		}}
	}
	one := brokersOf{rf: 1}
	// growth makes a row that compares the cost after many other queues with the cost of the first queues.
	growth := func(name, title, unit, other string, oneTopic bool, m func(afterMany bool) measure) Row {
		return Row{Name: "many/" + name, Title: title, Unit: unit, Lower: true, Subjects: []Subject{
			subject(other, Ours, one, oneTopic, m(true)), subject("the first", Peer, one, oneTopic, m(false)),
		}}
	}
	// each makes a row that takes one measurement in three setups.
	each := func(name, title, unit string, m measure) Row {
		return Row{Name: "many/" + name, Title: title, Unit: unit, Lower: true, Subjects: []Subject{
			subject("a topic each", Ours, one, false, m), subject("one topic", Ours, one, true, m), subject("three brokers", Ours, brokersOf{rf: 3}, false, m),
		}}
	}
	return []Row{
		growth("open", "open a queue with its own topic, processor time", "µs", "with 800 open", false, openingCost),
		growth("open-filtered", "open a queue with a filter on a common topic, processor time", "µs", "with 800 open", true, openingCost),
		growth("deleted", "open, use and delete a queue, the client's traffic", "B", "after 280 were deleted", false, temporaryTraffic),
		each("first-message", "from NewQueue to the first message, with 800 open", "µs", firstMessage),
		each("idle", "1,000 idle queues", "% of a core", idleCost),
	}
}

// openingCost measures the processor time to open a queue, in microseconds, over a fifth of the n queues. If crowded is
// set, the other four fifths are open already.
func openingCost(crowded bool) func(context.Context, *fleet, int) (float64, error) {
	return func(ctx context.Context, f *fleet, n int) (float64, error) {
		if crowded {
			if err := f.open(ctx, n*4/5); err != nil {
				return 0, err
			}
		}
		before := ownSeconds()
		err := f.open(ctx, n/5)
		return max(ownSeconds()-before, 1e-6) * 1e6 / float64(n/5), err
	}
}

func firstMessage(ctx context.Context, f *fleet, n int) (float64, error) {
	if err := f.open(ctx, n*4/5); err != nil {
		return 0, err
	}
	var times Result
	for range n / 5 {
		began := time.Now()
		if err := f.open(ctx, 1); err != nil {
			return 0, err
		}
		times.Values = append(times.Values, float64(time.Since(began).Microseconds()))
	}
	return times.Median(), nil
}

// idleCost returns the percentage of a core that n idle queues use.
func idleCost(ctx context.Context, f *fleet, n int) (float64, error) {
	if err := f.open(ctx, n); err != nil {
		return 0, err
	}
	// The brokers' first scrub and checkpoints, and the garbage of the opening, are no cost of idling.
	if err := retry.Sleep(ctx, time.Duration(n)*7*time.Millisecond); err != nil {
		return 0, err
	}
	runtime.GC()
	began := time.Now()
	before := ownSeconds()
	err := retry.Sleep(ctx, time.Duration(n)*10*time.Millisecond)
	return max(ownSeconds()-before, 1e-6) * 100 / time.Since(began).Seconds(), err
}

// temporaryTraffic measures the client's bytes to open, use and delete a queue. With n = 1,000 it averages over 20
// queues, which follow 280 uncounted ones if late is set.
func temporaryTraffic(late bool) func(context.Context, *fleet, int) (float64, error) {
	return func(ctx context.Context, f *fleet, n int) (float64, error) {
		skipped := 0
		counted := max(n/50, 1)
		before := int64(0)
		if late {
			skipped = 14 * counted
		}
		for i := range skipped + counted {
			if i == skipped {
				before = f.traffic.Load()
			}
			if err := f.open(ctx, 1); err != nil {
				return 0, err
			}
			if err := errors.Join(f.last.Close(), f.client.DeleteGroups(ctx, f.name()), f.client.DeleteTopics(ctx, f.name())); err != nil {
				return 0, err
			}
		}
		return float64(f.traffic.Load()-before) / float64(counted), nil
	}
}

// fleet is a client with queues that each have a receiver.
type fleet struct {
	mq.Network
	brokers   *ourBrokers
	client    *mq.Client
	oneTopic  bool
	opened    int
	last      *mq.Queue
	receivers sync.WaitGroup
	traffic   atomic.Int64 // bytes, both ways
}

// startFleet returns a fleet with one queue, whose opening has created the internal topics.
func startFleet(ctx context.Context, env *Env, of brokersOf, oneTopic bool) (*fleet, error) {
	o, err := startCluster(ctx, env, of)
	if err != nil {
		return nil, err
	}
	f := &fleet{Network: o.Network(), brokers: o, oneTopic: oneTopic}
	if f.client, err = mq.Connect(ctx, mq.ClientConfig{Seeds: o.Addrs(), Network: f}); err != nil {
		return nil, errors.Join(err, o.Close())
	}
	if err := f.open(ctx, 1); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

func (f *fleet) Close() error {
	defer f.receivers.Wait()
	return errors.Join(f.client.Close(), f.brokers.Close())
}

// name returns the name of the last queue.
func (f *fleet) name() string { return fmt.Sprintf("queue-%04d", f.opened) }

// open opens n more queues, each when the one before has received a message.
func (f *fleet) open(ctx context.Context, n int) error {
	for range n {
		f.opened++
		cfg := mq.QueueConfig{Name: f.name(), Topic: f.name()}
		if f.oneTopic {
			cfg.Topic = mqTopic
			cfg.Filter.Subjects = []string{cfg.Name}
		}
		q, err := f.client.NewQueue(cfg)
		if err != nil {
			return err
		}
		if err := q.Send(ctx, &mq.Message{Subject: cfg.Name}); err != nil {
			return err
		}
		f.last = q
		result := make(chan error, 2) // the message, and the end
		f.receivers.Go(func() {
			result <- q.Receive(context.WithoutCancel(ctx), func(context.Context, *mq.Message) error { result <- nil; return nil })
		})
		select {
		case err = <-result:
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// DialContext implements mq.Network, and counts the traffic.
func (f *fleet) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := f.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return countedConn{c, &f.traffic}, nil
}

type countedConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c countedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.bytes.Add(int64(n))
	return n, err
}

func (c countedConn) Write(b []byte) (int, error) {
	c.bytes.Add(int64(len(b)))
	return c.Conn.Write(b)
}
