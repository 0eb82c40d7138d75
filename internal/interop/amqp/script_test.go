package amqp_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

var settleTime = flag.Duration("diff.settle", patience, "how long the servers may disagree after a step")

// TestAMQPScripts plays seeded scripts on RabbitMQ and on the gateway. They leave out what TestScenes names as a
// difference.
func TestAMQPScripts(t *testing.T) {
	rabbitMQ := startRabbitMQ(t)
	for _, seed := range sim.Seeds(t, "1-10", "1-10") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Logf("replay: -run 'TestAMQPScripts$' -seeds %d", seed)
			compare(t, rabbitMQ, startGateway(t), drawScript(seed, 150))
		})
	}
}

// An author draws the steps of a script, and never sees a response. It keeps to what has one outcome on RabbitMQ: a
// queue has one consumer at most, and a queue of dead letters of its own.
type author struct {
	*rand.Rand
	steps     []step
	declares  []step // of the queues and exchanges, which a script repeats since it also deletes
	unbinds   []step
	consumeOn [apart + 1]string // the queue of each channel's consumer
	// rejects says that a queue may refuse a publication. A commit then closes its channel, which races with
	// deliveries to it.
	rejects    bool
	priorities bool            // a queue has them
	dropsHead  map[string]bool // such a queue gets no consumer
}

var (
	workQueues    = []string{"q0", "q1", "q2"}
	exchangeKinds = []string{"direct", "fanout", "topic", "headers"} // each is also the name of an exchange
)

func drawScript(seed uint64, steps int) []step {
	a := &author{Rand: rand.New(rand.NewPCG(seed, 0)), dropsHead: map[string]bool{}}
	for _, kind := range exchangeKinds {
		a.declares = append(a.declares, declareExchange(kind, kind, choose[flags](a, "", "durable"), choose(a, nil, nil, table{"alternate-exchange": "fanout"})))
	}
	for _, q := range workQueues {
		a.declares = append(a.declares, declareQueue(q, choose[flags](a, "durable", "durable", "", "auto-delete", "exclusive"), a.queueArguments(q)))
	}
	a.steps = append(a.steps, a.declares...)
	for _, q := range workQueues {
		a.steps = append(a.steps, declareQueue(q+".dead", "durable", nil))
	}
	a.steps = append(a.steps, declareQueue("delay", "durable", table{"x-message-ttl": int32(30), "x-dead-letter-exchange": "topic", "x-dead-letter-routing-key": "a.b"}))
	consumable := slices.DeleteFunc([]string{"q0", "q1", "q2", "q0.dead", "q1.dead", "q2.dead", "missing"}, func(q string) bool { return a.dropsHead[q] })
	for i, j := range a.Perm(len(a.consumeOn)) {
		a.consumeOn[i] = consumable[j]
	}
	for range 8 {
		a.steps = append(a.steps, a.binding())
	}
	for len(a.steps) < steps {
		next := a.step(a.IntN(len(a.consumeOn)))
		a.steps = append(a.steps, next)
	}
	return a.steps
}

func (a *author) queueArguments(queue string) table {
	args := choose(a, table{}, table{}, table{"x-message-ttl": int32(time.Hour / time.Millisecond)}, table{"x-max-priority": int32(3)},
		table{"x-max-length": int32(3)}, table{"x-max-length-bytes": int32(25)},
		table{"x-max-length": int32(3), "x-overflow": choose(a, "reject-publish", "reject-publish-dlx")})
	a.rejects = a.rejects || args["x-overflow"] != nil
	a.priorities = a.priorities || args["x-max-priority"] != nil
	a.dropsHead[queue] = args["x-overflow"] == nil && (args["x-max-length"] != nil || args["x-max-length-bytes"] != nil)
	if a.IntN(4) > 0 {
		args["x-dead-letter-exchange"], args["x-dead-letter-routing-key"] = "", queue+".dead"
	}
	return args
}

func (a *author) step(channel int) step {
	switch n := a.IntN(100); {
	case n < 35 && channel == inTx: // no queue is deleted before the transaction ends
		a.steps = append(a.steps, commit) // a requeue would race with the publications' dead letters
		return a.publication().then(a.publication()).then(choose(a, commit, commit, rollback)).on(inTx)
	case n < 35:
		return a.publication().on(channel)
	case n < 47:
		return get(choose(a, workQueues...)+choose(a, "", "", ".dead"), choose[flags](a, "", "", "no-ack")).on(channel)
	case n < 67:
		how := choose[flags](a, "ack", "ack multiple", "nack", "nack requeue", "nack multiple", "nack multiple requeue", "reject", "reject requeue")
		if how == "nack multiple" && a.priorities {
			how = "nack"
		}
		return settle(a.IntN(10), how).on(channel)
	case n < 73 && (channel != inTx || !a.rejects):
		return qos(a.IntN(4), "").then(consume(a.consumeOn[channel], choose[flags](a, "once", "once", "once exclusive", "once no-ack"), nil)).on(channel)
	case n < 76:
		return cancel(a.consumeOn[channel]).on(channel)
	case n < 81:
		return choose(a, commit, commit, rollback)
	case n < 85:
		return a.binding().on(channel)
	case n < 87:
		return choose(a, a.unbinds...)
	case n < 92:
		return choose(a, a.declares...)
	case n < 94:
		return publish("", "delay", "", body(fmt.Sprint("step ", len(a.steps)))).then(awaitCount("delay", 0))
	}
	queue := choose(a, workQueues...)
	return choose(a, recoverAll("requeue").on(channel), closeChannel.on(channel), closeConnection.on(apart), purge(queue).on(channel),
		deleteQueue(queue, choose[flags](a, "", "if-empty", "if-unused")).on(channel),
		deleteExchange(choose(a, exchangeKinds...), choose[flags](a, "", "if-unused")))
}

func (a *author) binding() step {
	source, key := choose(a, exchangeKinds...), choose(a, "", "a", "a.b", "*", "#", "a.*", "#.b", "*.#.c")
	var args table
	if source == "headers" {
		args = table{"x-match": choose(a, "all", "any"), "size": int32(a.IntN(2)), "colour": choose(a, "red", "blue")}
	}
	if a.IntN(4) == 0 {
		destination := choose(a, exchangeKinds...)
		a.unbinds = append(a.unbinds, unbindExchange(destination, source, key, args))
		return bindExchange(destination, source, key, args)
	}
	queue := choose(a, workQueues...)
	a.unbinds = append(a.unbinds, unbind(queue, source, key, args))
	return bind(queue, source, key, args)
}

func (a *author) publication() step {
	mandatory := choose[flags](a, "", "mandatory")
	if a.IntN(3) == 0 {
		return publish("", choose(a, workQueues...), mandatory, a.message())
	}
	return publish(choose(a, exchangeKinds...), choose(a, "", "a", "a.b", "b", "a.b.c", "a..c"), mandatory, a.message())
}

func (a *author) message() message {
	m := body(fmt.Sprint("step ", len(a.steps)))
	m.Priority, m.DeliveryMode, m.Expiration = uint8(a.IntN(5)), uint8(a.IntN(3)), choose(a, "", "", "3600000")
	m.Headers = choose(a, nil, table{"size": int32(1)}, table{"size": int64(0), "colour": "red"}, table{"colour": "blue"},
		table{"BCC": []any{"a.b"}})
	return m
}

func choose[T any](a *author, values ...T) T { return values[a.IntN(len(values))] }
