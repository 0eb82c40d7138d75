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

// fleetSetup says where the queues of a measurement live.
type fleetSetup struct {
	brokers  int
	oneTopic bool // the queues filter a common topic instead of having one each
}

// A fleetMeasure takes one measurement. n is the number of queues: one for each millisecond of Env.Dur, up to the 1,000
// that the titles assume.
type fleetMeasure func(ctx context.Context, f *fleet, n int) (float64, error)

// manyQueueRows measures how the cost of a queue depends on the number of other queues.
func manyQueueRows() []Row {
	ownTopics := fleetSetup{brokers: 1}
	oneTopic := fleetSetup{brokers: 1, oneTopic: true}
	threeBrokers := fleetSetup{brokers: 3}
	row := func(name, title, unit string, subjects ...Subject) Row {
		return Row{Name: "many/" + name, Title: title, Unit: unit, Lower: true, Subjects: subjects}
	}
	inAllSetups := func(m fleetMeasure) []Subject {
		return []Subject{ownTopics.subject("a topic each", Ours, m), oneTopic.subject("one topic", Ours, m), threeBrokers.subject("three brokers", Ours, m)}
	}
	return []Row{
		row("open", "open a queue with its own topic, processor time", "µs",
			ownTopics.subject("with 800 open", Ours, crowdedOpeningCost), ownTopics.subject("the first", Peer, openingCost)),
		row("open-filtered", "open a queue with a filter on a common topic, processor time", "µs",
			oneTopic.subject("with 800 open", Ours, crowdedOpeningCost), oneTopic.subject("the first", Peer, openingCost)),
		row("deleted", "open, use and delete a queue, the client's traffic", "B",
			ownTopics.subject("after 280 were deleted", Ours, lateTemporaryTraffic), ownTopics.subject("the first", Peer, temporaryTraffic)),
		row("first-message", "from NewQueue to the first message, with 800 open", "µs", inAllSetups(firstMessage)...),
		row("idle", "1,000 idle queues", "% of a core", inAllSetups(idleCost)...),
	}
}

func (s fleetSetup) subject(name string, role Role, measure fleetMeasure) Subject {
	return Subject{Name: name, Role: role, Start: func(ctx context.Context, env *Env) (*Bench, error) {
		f, err := startFleet(ctx, env, brokersOf{rf: s.brokers}, s.oneTopic)
		if err != nil {
			return nil, err
		}
		n := int(min(max(env.Dur.Milliseconds(), 5), 1000))
		return &Bench{Close: f.Close, Run: func(ctx context.Context) (float64, error) { return measure(ctx, f, n) }}, nil
	}}
}

// openingCost measures the processor time to open a queue, in microseconds, over a fifth of the n queues.
func openingCost(ctx context.Context, f *fleet, n int) (float64, error) {
	before := ownSeconds()
	err := f.open(ctx, n/5)
	return max(ownSeconds()-before, 1e-6) * 1e6 / float64(n/5), err
}

func crowdedOpeningCost(ctx context.Context, f *fleet, n int) (float64, error) {
	if err := f.open(ctx, n*4/5); err != nil {
		return 0, err
	}
	return openingCost(ctx, f, n)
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
// queues.
func temporaryTraffic(ctx context.Context, f *fleet, n int) (float64, error) {
	queues := max(n/50, 1)
	before := f.traffic.Load()
	for range queues {
		if err := f.open(ctx, 1); err != nil {
			return 0, err
		}
		if err := errors.Join(f.last.Close(), f.client.DeleteGroups(ctx, f.name()), f.client.DeleteTopics(ctx, f.name())); err != nil {
			return 0, err
		}
	}
	return float64(f.traffic.Load()-before) / float64(queues), nil
}

// lateTemporaryTraffic is temporaryTraffic after 14 uncounted rounds of it, which delete 280 queues if n is 1,000.
func lateTemporaryTraffic(ctx context.Context, f *fleet, n int) (float64, error) {
	for range 14 {
		if _, err := temporaryTraffic(ctx, f, n); err != nil {
			return 0, err
		}
	}
	return temporaryTraffic(ctx, f, n)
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
