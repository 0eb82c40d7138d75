package amqp_test

import (
	"context"
	"fmt"
	"slices"
	"strings"

	amqp091 "github.com/rabbitmq/amqp091-go"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

type (
	table   = amqp091.Table
	message = amqp091.Publishing
)

// A step is what one channel does. do returns what is compared of the response.
type step struct {
	channel int
	text    string
	do      func(a *actor) (string, error)
	differs *difference
}

// A difference has the responses to a step on which the servers are known to differ. Their states are not compared
// after it.
type difference struct{ name, rabbitMQ, gateway string }

func (s step) String() string { return fmt.Sprintf("channel %d: %s\n", s.channel, s.text) }

// on moves a step from the first channel to another.
func (s step) on(channel int) step {
	s.channel = channel
	return s
}

func (s step) but(name, rabbitMQ, gateway string) step {
	s.differs = &difference{name, rabbitMQ, gateway}
	return s
}

// command returns a step whose response says nothing.
func command(text string, do func(a *actor) error) step {
	return step{text: text, do: func(a *actor) (string, error) { return "ok", do(a) }}
}

// flags are the bits of a method, as words: "durable exclusive".
type flags string

func (f flags) has(word string) bool { return slices.Contains(strings.Fields(string(f)), word) }

func declareExchange(name, kind string, f flags, args table) step {
	return command(fmt.Sprintf("exchange.declare %q %s %s %v", name, kind, f, args), func(a *actor) error {
		a.stage.exchanges[resource{name, connectionOf(a.index)}] = true
		declare := a.ExchangeDeclare
		if f.has("passive") {
			declare = a.ExchangeDeclarePassive
		}
		return declare(name, kind, f.has("durable"), f.has("auto-delete"), f.has("internal"), f.has("no-wait"), args)
	})
}

func deleteExchange(name string, f flags) step {
	return command(fmt.Sprintf("exchange.delete %q %s", name, f), func(a *actor) error { return a.ExchangeDelete(name, f.has("if-unused"), false) })
}

// declareQueue also has the stage observe the queue, unless the server names it.
func declareQueue(name string, f flags, args table) step {
	return step{text: fmt.Sprintf("queue.declare %q %s %v", name, f, args), do: func(a *actor) (string, error) {
		if name != "" {
			a.stage.queues[resource{name, connectionOf(a.index)}] = true
		}
		declare := a.QueueDeclare
		if f.has("passive") {
			declare = a.QueueDeclarePassive
		}
		q, err := declare(name, f.has("durable"), f.has("auto-delete"), f.has("exclusive"), f.has("no-wait"), args)
		if strings.HasPrefix(q.Name, "amq.gen-") {
			q.Name = "amq.gen-*"
		}
		return fmt.Sprintf("%+v", q), err
	}}
}

func deleteQueue(name string, f flags) step {
	return step{text: fmt.Sprintf("queue.delete %q %s", name, f), do: func(a *actor) (string, error) {
		n, err := a.QueueDelete(name, f.has("if-unused"), f.has("if-empty"), false)
		return fmt.Sprint(n, " deleted"), err
	}}
}

func purge(queue string) step {
	return step{text: "queue.purge " + queue, do: func(a *actor) (string, error) {
		n, err := a.QueuePurge(queue, false)
		return fmt.Sprint(n, " purged"), err
	}}
}

func bind(queue, exchange, key string, args table) step {
	return command(fmt.Sprintf("queue.bind %q to %q %q %v", queue, exchange, key, args), func(a *actor) error {
		return a.QueueBind(queue, key, exchange, false, args)
	})
}

func unbind(queue, exchange, key string, args table) step {
	return command(fmt.Sprintf("queue.unbind %q from %q %q %v", queue, exchange, key, args), func(a *actor) error {
		return a.QueueUnbind(queue, key, exchange, args)
	})
}

func bindExchange(destination, source, key string, args table) step {
	return command(fmt.Sprintf("exchange.bind %q to %q %q %v", destination, source, key, args), func(a *actor) error {
		return a.ExchangeBind(destination, key, source, false, args)
	})
}

func unbindExchange(destination, source, key string, args table) step {
	return command(fmt.Sprintf("exchange.unbind %q from %q %q %v", destination, source, key, args), func(a *actor) error {
		return a.ExchangeUnbind(destination, key, source, false, args)
	})
}

// publish waits for the confirm, except in a transaction.
func publish(exchange, key string, f flags, m message) step {
	text := fmt.Sprintf("basic.publish %.20q to %q %q %s priority=%d expiration=%q %v", m.Body, exchange, key, f, m.Priority, m.Expiration, m.Headers)
	return step{text: text, do: func(a *actor) (string, error) {
		confirm, err := a.PublishWithDeferredConfirm(exchange, key, f.has("mandatory"), f.has("immediate"), m)
		if confirm == nil {
			return "sent", err
		}
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		acked, err := confirm.WaitContext(ctx)
		return fmt.Sprint("confirmed=", acked), err
	}}
}

func body(text string) message { return message{Body: []byte(text)} }

// send publishes to a queue through the default exchange.
func send(queue, text string) step { return publish("", queue, "mandatory", body(text)) }

// reply answers the last request that was delivered.
func reply(text string) step {
	return step{text: "reply " + text, do: func(a *actor) (string, error) {
		a.stage.mu.Lock()
		replyTo := a.stage.mu.replyTo
		a.stage.mu.Unlock()
		return publish("", replyTo, "", body(text)).do(a)
	}}
}

// consumerTag never repeats a cancelled consumer's tag: RabbitMQ would credit the new one for the old one's messages.
func (a *actor) consumerTag(queue string) string { return fmt.Sprint(queue, " ", a.cancelled) }

// consume with the flag "once" does nothing on a channel that has a consumer, since deliveries from two queues get
// their tags in any order.
func consume(queue string, f flags, args table) step {
	return command(fmt.Sprintf("basic.consume %q %s %v", queue, f, args), func(a *actor) error {
		if a.consuming && f.has("once") {
			return nil
		}
		deliveries, err := a.Consume(queue, a.consumerTag(queue), f.has("no-ack"), f.has("exclusive"), false, false, args)
		if err != nil {
			return err
		}
		a.consuming = true
		a.stage.readers.Go(func() {
			for d := range deliveries {
				a.note(a.take(d, f.has("no-ack")))
			}
		})
		return nil
	})
}

func cancel(queue string) step {
	return command("basic.cancel "+queue, func(a *actor) error {
		tag := a.consumerTag(queue)
		a.consuming, a.cancelled = false, a.cancelled+1
		return a.Cancel(tag, false)
	})
}

func get(queue string, f flags) step {
	return step{text: fmt.Sprintf("basic.get %q %s", queue, f), do: func(a *actor) (string, error) {
		d, ok, err := a.Get(queue, f.has("no-ack"))
		if !ok {
			return "empty", err
		}
		return fmt.Sprint(a.take(d, f.has("no-ack")), ", ", d.MessageCount, " left"), nil
	}}
}

// peek is a get of which only a part is compared.
func peek(queue string, part func(amqp091.Delivery) any) step {
	return step{text: "basic.get " + queue, do: func(a *actor) (string, error) {
		d, _, err := a.Get(queue, true)
		return describeValue(part(d)), err
	}}
}

func qos(prefetch int, f flags) step {
	return command(fmt.Sprint("basic.qos ", prefetch, " ", f), func(a *actor) error { return a.Qos(prefetch, 0, f.has("global")) })
}

// settleTag sends an ack, or with the flag of that name a nack or a reject.
func settleTag(tag uint64, f flags) step {
	return command(fmt.Sprint("settle tag ", tag, " ", f), func(a *actor) error {
		switch {
		case f.has("nack"):
			return a.Nack(tag, f.has("multiple"), f.has("requeue"))
		case f.has("reject"):
			return a.Reject(tag, f.has("requeue"))
		}
		return a.Ack(tag, f.has("multiple"))
	})
}

// settle is settleTag for one of the deliveries that the channel holds, if there are any.
func settle(nth int, f flags) step {
	return step{text: fmt.Sprint("settle held delivery ", nth, " ", f), do: func(a *actor) (string, error) {
		a.stage.mu.Lock()
		if len(a.held) == 0 {
			a.stage.mu.Unlock()
			return "none held", nil
		}
		i := nth % len(a.held)
		tag, from := a.held[i], i
		if f.has("multiple") {
			from = 0
		}
		a.held = slices.Delete(a.held, from, i+1)
		a.stage.mu.Unlock()
		_, err := settleTag(tag, f).do(a)
		return fmt.Sprint("tag ", tag), err
	}}
}

func recoverAll(f flags) step {
	return command(fmt.Sprint("basic.recover ", f), func(a *actor) error {
		a.stage.mu.Lock()
		a.held = nil
		a.stage.mu.Unlock()
		return a.Recover(f.has("requeue")) //lint:ignore SA1019 the method is part of the protocol
	})
}

// awaitCount waits until so many messages are ready in a queue.
func awaitCount(queue string, n int) step {
	return step{text: fmt.Sprint("wait until ", queue, " has ", n), do: func(a *actor) (string, error) {
		var q amqp091.Queue
		var err error
		testwait.Holds(patience, func() bool {
			q, err = a.QueueDeclarePassive(queue, false, false, false, false, nil)
			return q.Messages == n || err != nil
		})
		return fmt.Sprint(q.Messages, " ready"), err
	}}
}

// awaitDelivery waits for a delivery to the channel's consumer, and shows its body.
var awaitDelivery = step{text: "wait for a delivery", do: func(a *actor) (body string, _ error) {
	harness.WaitFor(a.stage.t, "a delivery", func() bool {
		a.stage.mu.Lock()
		defer a.stage.mu.Unlock()
		for _, event := range a.stage.mu.events[a.index] {
			body = strings.Fields(event)[2]
		}
		return body != ""
	})
	return body, nil
}}

// then joins two steps of a channel, so that the servers are not compared between them.
func (s step) then(next step) step {
	return step{channel: s.channel, text: s.text + ", then " + next.text, do: func(a *actor) (string, error) {
		one, err := s.do(a)
		if err != nil {
			return one, err
		}
		two, err := next.do(a)
		return one + ", " + two, err
	}}
}

var (
	commit          = command("tx.commit", func(a *actor) error { return a.TxCommit() }).on(inTx)
	rollback        = command("tx.rollback", func(a *actor) error { return a.TxRollback() }).on(inTx)
	closeChannel    = command("channel.close", func(a *actor) error { return a.Close() })
	closeConnection = command("connection.close", func(a *actor) error { return a.stage.conns[connectionOf(a.index)].Close() })
)
