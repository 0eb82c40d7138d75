package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// This file measures what many queues cost a server in processor time. A Row is one line of the report, and its
// Subjects are the servers that it compares. One run takes the queues through all steps, and each step has its own Row.
// Whichever Row comes first makes the run, and the function shared keeps the result for the others.
//
// Env.Dur, the usual duration of a repetition, sets the size of the run.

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

// Close does nothing. The function shared keeps only values that it can close.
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
			ours := amqpQueues{quorum: false}
			rabbit := amqpQueues{quorum: nodes > 1}
			subjects := []Subject{
				{Name: "gateway", Start: costOfStep(step, fmt.Sprint("gateway ", nodes), ourNodes(nodes), ours.dial)},
				{Name: "RabbitMQ", Role: Peer, Start: costOfStep(step, fmt.Sprint("RabbitMQ ", nodes), rabbitNodes(nodes), rabbit.dial)},
			}
			if nodes == 1 {
				subjects = append(subjects, Subject{Name: "its broker alone", Role: Ceiling, Start: costOfStep(step, "broker", ourNodes(1), overKafka)})
			}
			rows = append(rows, Row{
				Name:  fmt.Sprintf("amqp-queues/R%d/%s", nodes, steps[step].name),
				Title: fmt.Sprintf("%s, processor time, R%d", steps[step].title, nodes),
				Unit:  steps[step].unit, Lower: true, Durs: 300, // a run may exceed the timeout by 300 times Env.Dur
				Subjects: subjects,
			})
		}
	}
	return rows
}

// costOfStep reports one step of a run that the rows share. Each repetition has a run on a new cluster.
func costOfStep(step queueStep, cluster string, start amqpStarter, dial queueDialer) func(context.Context, *Env) (*Bench, error) {
	repetition := 0
	return func(_ context.Context, env *Env) (*Bench, error) {
		repetition++
		return &Bench{Run: func(ctx context.Context) (float64, error) {
			costs, err := shared(env, fmt.Sprint("queues of ", cluster, ", run ", repetition), func() (queueCosts, error) {
				return measureQueues(ctx, env, start, dial)
			})
			return costs[step], err
		}}, nil
	}
}

func measureQueues(ctx context.Context, env *Env, start amqpStarter, dial queueDialer) (costs queueCosts, err error) {
	server, err := start(ctx, env)
	if err != nil {
		return costs, err
	}
	defer func() { err = errors.Join(err, server.Close()) }()

	client, err := dial(ctx, server)
	if err != nil {
		return costs, err
	}
	defer client.Close()

	// The first run creates our internal topics, and loads RabbitMQ's modules.
	load := queueLoad{servers: server.processes, client: client, prefix: "warm", queues: 8}
	if _, err := load.run(ctx); err != nil {
		return costs, err
	}
	load.prefix = "queue"
	load.queues = int(min(max(env.Dur.Milliseconds(), 8), 2000))
	return load.run(ctx)
}

// queueLoad takes queues through the steps, one request at a time.
type queueLoad struct {
	servers *processes
	client  queueClient
	prefix  string
	queues  int
}

func (l queueLoad) run(ctx context.Context) (costs queueCosts, err error) {
	steps := [queueSteps]func() (float64, error){
		stepDeclare:      func() (float64, error) { return l.costOfEach(ctx, l.queues, l.client.declare) },
		stepFirstMessage: func() (float64, error) { return l.costOfEach(ctx, l.queues, l.client.publishOne) },
		stepIdle:         func() (float64, error) { return l.idleCost(ctx) },
		stepReply:        func() (float64, error) { return l.costOfEach(ctx, l.queues/4, l.client.reply) },
		stepDelete:       func() (float64, error) { return l.costOfEach(ctx, l.queues, l.client.delete) },
	}
	for step, measure := range steps {
		if costs[step], err = measure(); err != nil {
			break
		}
	}
	return costs, err
}

func (l queueLoad) name(i int) string { return fmt.Sprintf("%s-%04d", l.prefix, i) }

// pause sleeps for perQueue times the number of queues.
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
		if err := l.client.consumeOne(l.name(i), func() error { return nil }); err != nil {
			return 0, err
		}
	}
	// Our brokers erase the consumed messages from their files within 40 s, and that work is no idle cost. With the
	// full 2,000 queues this pause takes 44 s; a smaller run does not wait long enough.
	if err := l.pause(ctx, 22*time.Millisecond); err != nil {
		return 0, err
	}

	began := time.Now()
	used, err := l.servers.processorTimeOf(func() error { return l.pause(ctx, 10*time.Millisecond) })
	return 100 * used.Seconds() / time.Since(began).Seconds(), err
}

// processorTimeOf returns the processor time that all processes use while fn runs.
func (ps *processes) processorTimeOf(fn func() error) (time.Duration, error) {
	before, beforeErr := totalProcessorTime(ps.all)
	err := fn()
	after, afterErr := totalProcessorTime(ps.all)
	return max(after-before, time.Microsecond), errors.Join(beforeErr, err, afterErr)
}

func totalProcessorTime(all []*process) (total time.Duration, err error) {
	for _, p := range all {
		used, readErr := p.processorTime()
		total += used
		err = errors.Join(err, readErr)
	}
	return total, err
}
