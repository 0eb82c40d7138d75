package bench

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// This file defines the AMQP benchmarks. A Row is one workload, and its Subjects are the servers that run it. The
// subject with the role Ours is compared with each Peer, which may be our own gateway under a smaller load. One
// repetition lasts about Env.Dur.

// An amqpLoad measures a cluster through one client. The queue is empty, and has three replicas.
type amqpLoad func(env *Env, c *amqpClient, queue string) (float64, error)

// amqpRows compares the AMQP gateway with RabbitMQ.
func amqpRows() []Row {
	ours := func(name string, role Role, load amqpLoad) Subject {
		return Subject{Name: name, Role: role, Start: onCluster("gateways", ourNodes(3), load)}
	}
	rabbit := func(name string, load amqpLoad) Subject {
		return Subject{Name: name, Role: Peer, Start: onCluster("RabbitMQ", rabbitNodes(3), load)}
	}
	both := func(load amqpLoad) []Subject {
		return []Subject{ours("gateway", Ours, load), rabbit("RabbitMQ", load)}
	}
	return append([]Row{
		{Name: "amqp/start", Title: "from the start of one node to its first confirm", Unit: "ms", Lower: true, Subjects: []Subject{
			{Name: "embedded, in memory", Start: firstConfirm(startEmbeddedAMQP)},
			{Name: "a process, on disk", Start: firstConfirm(ourNodes(1))},
			{Name: "RabbitMQ", Role: Peer, Start: firstConfirm(rabbitNodes(1))},
		}},
		{Name: "amqp/publish", Title: "confirmed publications, 256 in flight", Unit: "messages/s", Subjects: both(confirmRate(amqpWindow))},
		{Name: "amqp/publish-1", Title: "confirmed publications, 1 in flight", Unit: "messages/s", Subjects: both(confirmRate(1))},
		{Name: "amqp/deliver", Title: "deliveries, each acknowledged, prefetch 256", Unit: "messages/s", Subjects: both(deliveryRate(amqpWindow, 20_000))},
		{Name: "amqp/deliver-1", Title: "deliveries, each acknowledged, prefetch 1", Unit: "messages/s", Subjects: both(deliveryRate(1, 500))},
		{Name: "amqp/reply-queues", Title: "a temporary queue with its consumer and one reply", Unit: "µs", Lower: true, Subjects: []Subject{
			ours("gateway, the last 100 of 1,000", Ours, replyQueueTime(900)),
			ours("gateway, the first 100", Peer, replyQueueTime(0)),
			rabbit("RabbitMQ, the last 100", replyQueueTime(900)),
			rabbit("RabbitMQ, the first 100", replyQueueTime(0)),
		}},
	}, amqpQueueRows()...)
}

// firstConfirm measures a start, a connection, the declaration of a queue and a publication.
func firstConfirm(start amqpStarter) func(context.Context, *Env) (*Bench, error) {
	return func(_ context.Context, env *Env) (*Bench, error) {
		return &Bench{Run: func(ctx context.Context) (float64, error) {
			s, err := start(ctx, env)
			if err != nil {
				return 0, err
			}
			c, err := dialAMQP(ctx, s.addr)
			if err != nil {
				return 0, errors.Join(err, s.Close())
			}
			err = errors.Join(c.declare("first"), c.publishOne("first"))
			took := time.Since(s.began)
			return micros(took) / 1e3, errors.Join(err, s.Close())
		}}, nil
	}
}

// onCluster runs a load on a cluster that all rows share, with a new connection and a new queue. A first message goes
// through the queue, so that no load pays for its opening.
func onCluster(name string, start amqpStarter, load amqpLoad) func(context.Context, *Env) (*Bench, error) {
	return func(ctx context.Context, env *Env) (*Bench, error) {
		s, err := shared(env, "amqp "+name, func() (*amqpServer, error) { return start(ctx, env) })
		if err != nil {
			return nil, err
		}
		c, err := dialAMQP(ctx, s.addr)
		if err != nil {
			return nil, err
		}
		queue := fmt.Sprint("load-", time.Now().UnixNano())
		if err := errors.Join(c.declare(queue), c.publishOne(queue), c.drain(queue, 1, 1)); err != nil {
			return nil, err
		}
		return &Bench{
			Run: func(context.Context) (float64, error) { return load(env, c, queue) },
			Close: func() error {
				_, err := c.QueueDelete(queue, false, false, false)
				return errors.Join(err, c.conn.Close())
			},
		}, nil
	}
}

// confirmRate measures confirmed publications per second, with at most window of them unconfirmed.
func confirmRate(window int) amqpLoad {
	return func(env *Env, c *amqpClient, queue string) (float64, error) {
		began := time.Now()
		seconds := env.stopwatch()
		n, err := c.publish(queue, window, func(sent int) bool { return sent == 0 || time.Since(began) < env.Dur })
		return float64(n) / seconds(), err
	}
}

// deliveryRate fills the queue with perSecond messages for each second of Env.Dur, and measures how fast they are
// drained.
func deliveryRate(prefetch, perSecond int) amqpLoad {
	return func(env *Env, c *amqpClient, queue string) (float64, error) {
		n, err := c.publish(queue, amqpWindow, func(sent int) bool { return sent <= int(env.Dur.Seconds()*float64(perSecond)) })
		if err != nil {
			return 0, err
		}
		seconds := env.stopwatch()
		err = c.drain(queue, prefetch, n)
		return float64(n) / seconds(), err
	}
}

// drain consumes n messages, acknowledges each, and cancels the consumer.
func (c *amqpClient) drain(queue string, prefetch, n int) error {
	if err := c.Qos(prefetch, 0, false); err != nil {
		return err
	}
	deliveries, err := c.Consume(queue, "drain", false, false, false, false, nil)
	for i := 0; i < n && err == nil; i++ {
		err = (<-deliveries).Ack(false) // which fails if the channel has closed
	}
	return errors.Join(err, c.Cancel("drain", false))
}

// replyQueueTime first opens warmUpQueues exclusive queues, and then measures the mean time for each of 100 more. All
// stay open. clientsFor scales both numbers down in a short run.
func replyQueueTime(warmUpQueues int) amqpLoad {
	return func(env *Env, c *amqpClient, _ string) (float64, error) {
		unmeasured := clientsFor(env, warmUpQueues)
		measured := clientsFor(env, 100)
		var began time.Time
		for i := range unmeasured + measured {
			if i == unmeasured {
				began = time.Now()
			}
			// The server names the queue, which is auto-delete and exclusive. The consumer needs no acknowledgements.
			q, err := c.QueueDeclare("", false, true, true, false, nil)
			if err != nil {
				return 0, err
			}
			replies, err := c.Consume(q.Name, "", true, false, false, false, nil)
			if err = errors.Join(err, c.publishOne(q.Name)); err != nil {
				return 0, err
			}
			if _, ok := <-replies; !ok {
				return 0, errors.New("the channel has closed")
			}
		}
		return micros(time.Since(began)) / float64(measured), nil
	}
}
