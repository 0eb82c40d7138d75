package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	amqp091 "github.com/rabbitmq/amqp091-go"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// A queueStep is a part of the life of many queues. The steps run in this order, on one cluster.
type queueStep int

const (
	stepDeclare queueStep = iota
	stepFirstMessage
	stepIdle
	stepReply
	stepDelete
	queueSteps
)

// queueCosts has the servers' processor time for each step: µs for a queue, and for stepIdle the percentage of a core.
type queueCosts [queueSteps]float64

// Close implements io.Closer, so that rows can share the costs.
func (queueCosts) Close() error { return nil }

// amqpQueueRows compares what queues cost the servers, at equal replication. There is a queue for each millisecond of
// Dur, up to 2,000.
func amqpQueueRows() (rows []Row) {
	steps := [queueSteps]struct{ name, title, unit string }{
		stepDeclare:      {"declare", "declare a queue", "µs"},
		stepFirstMessage: {"first-message", "the first message to a queue", "µs"},
		stepIdle:         {"idle", "idle queues, a quarter with a consumer", "% of a core"},
		stepReply:        {"reply", "an auto-delete reply queue", "µs"},
		stepDelete:       {"delete", "delete a queue", "µs"},
	}
	for _, nodes := range []int{1, 3} {
		for step := range queueSteps {
			rows = append(rows, Row{
				Name:  fmt.Sprintf("amqp-queues/R%d/%s", nodes, steps[step].name),
				Title: fmt.Sprintf("%s, processor time, R%d", steps[step].title, nodes),
				Unit:  steps[step].unit, Lower: true, Durs: 300,
				Subjects: []Subject{
					{Name: "gateway", Start: costOfStep(step, fmt.Sprint("gateway ", nodes), ourNodes(nodes), false)},
					{Name: "RabbitMQ", Role: Peer, Start: costOfStep(step, fmt.Sprint("RabbitMQ ", nodes), rabbitNodes(nodes), nodes > 1)},
				},
			})
		}
	}
	return rows
}

// costOfStep reports one step of a run that the rows share. Each repetition has a run on a new cluster.
func costOfStep(step queueStep, cluster string, start amqpStarter, quorum bool) func(context.Context, *Env) (*Bench, error) {
	repetition := 0
	return func(_ context.Context, env *Env) (*Bench, error) {
		repetition++
		return &Bench{Run: func(ctx context.Context) (float64, error) {
			costs, err := shared(env, fmt.Sprint("queues of ", cluster, ", run ", repetition), func() (queueCosts, error) {
				return measureQueues(ctx, env, start, quorum)
			})
			return costs[step], err
		}}, nil
	}
}

func measureQueues(ctx context.Context, env *Env, start amqpStarter, quorum bool) (costs queueCosts, err error) {
	server, err := start(ctx, env)
	if err != nil {
		return costs, err
	}
	defer func() { err = errors.Join(err, server.Close()) }()

	client, err := dialAMQP(ctx, server.addr)
	if err != nil {
		return costs, err
	}

	// The first run creates our internal topics, and loads RabbitMQ's modules.
	load := queueLoad{servers: server.processes, client: client, quorum: quorum, prefix: "warm", queues: 8}
	if _, err := load.run(ctx); err != nil {
		return costs, err
	}
	load.prefix, load.queues = "queue", int(min(max(env.Dur.Milliseconds(), 8), 2000))
	return load.run(ctx)
}

// queueLoad takes queues through the steps, one request at a time.
type queueLoad struct {
	servers *processes
	client  *amqpClient
	quorum  bool // RabbitMQ replicates only quorum queues, whereas the gateway replicates every shared queue
	prefix  string
	queues  int
}

func (l queueLoad) run(ctx context.Context) (costs queueCosts, err error) {
	steps := [queueSteps]func() (float64, error){
		stepDeclare:      func() (float64, error) { return l.costOfEach(ctx, l.queues, l.declare) },
		stepFirstMessage: func() (float64, error) { return l.costOfEach(ctx, l.queues, l.client.publishOne) },
		stepIdle:         func() (float64, error) { return l.idleCost(ctx) },
		stepReply:        func() (float64, error) { return l.costOfEach(ctx, l.queues/4, l.reply) },
		stepDelete:       func() (float64, error) { return l.costOfEach(ctx, l.queues, l.delete) },
	}
	for step, measure := range steps {
		if costs[step], err = measure(); err != nil {
			break
		}
	}
	return costs, err
}

func (l queueLoad) name(i int) string { return fmt.Sprintf("%s-%04d", l.prefix, i) }

// pause waits for so long for each queue.
func (l queueLoad) pause(ctx context.Context, perQueue time.Duration) error {
	return retry.Sleep(ctx, time.Duration(l.queues)*perQueue)
}

// costOfEach returns the mean processor time of an operation on n queues, in µs. It includes a pause afterwards, for
// the work that a server puts off.
func (l queueLoad) costOfEach(ctx context.Context, n int, operation func(queue string) error) (float64, error) {
	used, err := l.servers.processorTimeOf(func() error {
		for i := range n {
			if err := operation(l.name(i)); err != nil {
				return err
			}
		}
		return l.pause(ctx, time.Millisecond)
	})
	return micros(used) / float64(n), err
}

func (l queueLoad) idleCost(ctx context.Context) (float64, error) {
	for i := range l.queues / 4 {
		if err := l.consumeOne(l.name(i), func() error { return nil }); err != nil {
			return 0, err
		}
	}
	// Our brokers erase the consumed messages from their files within 40 s, which only the full size waits for.
	if err := l.pause(ctx, 22*time.Millisecond); err != nil {
		return 0, err
	}

	began := time.Now()
	used, err := l.servers.processorTimeOf(func() error { return l.pause(ctx, 10*time.Millisecond) })
	return 100 * used.Seconds() / time.Since(began).Seconds(), err
}

func (l queueLoad) declare(queue string) error {
	if l.quorum {
		return l.client.declare(queue)
	}
	_, err := l.client.QueueDeclare(queue, true, false, false, false, nil)
	return err
}

func (l queueLoad) delete(queue string) error {
	_, err := l.client.QueueDelete(queue, false, false, false)
	return err
}

// reply takes one message through a new auto-delete queue. A quorum queue cannot be one, so the client deletes it.
func (l queueLoad) reply(queue string) error {
	queue += "-reply"
	var arguments amqp091.Table
	if l.quorum {
		arguments = amqp091.Table{"x-queue-type": "quorum"}
	}
	if _, err := l.client.QueueDeclare(queue, true, !l.quorum, false, false, arguments); err != nil {
		return err
	}
	if err := l.consumeOne(queue, func() error { return l.client.publishOne(queue) }); err != nil {
		return err
	}
	if err := l.client.Cancel(queue, false); err != nil || !l.quorum {
		return err
	}
	return l.delete(queue)
}

// consumeOne starts a consumer whose tag is the queue's name, calls publish, and acknowledges one delivery.
func (l queueLoad) consumeOne(queue string, publish func() error) error {
	deliveries, err := l.client.Consume(queue, queue, false, false, false, false, nil)
	if err != nil {
		return err
	}
	if err := publish(); err != nil {
		return err
	}
	return (<-deliveries).Ack(false) // which fails if the channel has closed
}

// processorTimeOf returns the processor time that all processes use while fn runs.
func (ps *processes) processorTimeOf(fn func() error) (time.Duration, error) {
	var errs []error
	sum := func() (total time.Duration) {
		for _, p := range ps.all {
			used, err := p.processorTime()
			total, errs = total+used, append(errs, err)
		}
		return total
	}

	before := sum()
	errs = append(errs, fn())
	used := max(sum()-before, time.Microsecond)
	return used, errors.Join(errs...)
}
