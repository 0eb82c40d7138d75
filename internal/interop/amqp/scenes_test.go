package amqp_test

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	amqp091 "github.com/rabbitmq/amqp091-go"
)

// TestScenes plays what a seeded script would rarely or never draw, on RabbitMQ and on the gateway.
func TestScenes(t *testing.T) {
	rabbitMQ := startRabbitMQ(t)
	play := func(t *testing.T, scenes map[string][]step) {
		for _, name := range slices.Sorted(maps.Keys(scenes)) {
			t.Run(name, func(t *testing.T) { compare(t, rabbitMQ, startGateway(t), scenes[name]) })
		}
	}
	play(t, topologyScenes)
	play(t, refusalScenes())
	play(t, differenceScenes)
	// The gateway keeps an exclusive queue in its memory, and any other in a topic.
	for _, kind := range []flags{"durable", "exclusive"} {
		t.Run(string(kind), func(t *testing.T) {
			play(t, deliveryScenes(kind))
			play(t, argumentScenes(kind))
		})
	}
}

var (
	plainQueue    = declareQueue("q", "durable", nil)
	plainExchange = declareExchange("x", "direct", "", nil)
	exchangeThere = declareExchange("x", "direct", "passive", nil)
)

var topologyScenes = map[string][]step{
	"virtual hosts": {
		plainQueue, plainExchange, send("q", "a"), exchangeThere.on(elsewhere), get("q", "").on(elsewhere), send("q", "b").on(elsewhere),
		declareQueue("q", "", nil).on(elsewhere), send("q", "c").on(elsewhere), bind("q", "amq.fanout", "", nil),
		publish("amq.fanout", "", "mandatory", body("d")).on(elsewhere), get("q", "").on(elsewhere), deleteQueue("q", "").on(elsewhere), get("q", ""),
	},
	"exclusive queue": {
		declareQueue("q", "exclusive", nil).on(apart), declareQueue("q", "exclusive", nil), declareQueue("q", "passive", nil), get("q", ""),
		consume("q", "", nil), purge("q"), bind("q", "amq.topic", "#", nil), deleteQueue("q", ""), send("q", "a"), declareQueue("q", "", nil).on(apart),
		closeChannel.on(apart), get("q", "").on(apart), closeConnection.on(apart), send("q", "b"), plainQueue,
	},
	"auto-delete queue": {
		declareQueue("q", "auto-delete", nil), send("q", "a"), get("q", ""), closeChannel, consume("q", "", nil), consume("q", "", nil).on(apart),
		cancel("q"), closeConnection.on(apart), settle(0, "ack"), send("q", "b"), declareQueue("q", "auto-delete", nil), get("q", ""),
	},
	"auto-delete exchange": {
		declareExchange("x", "direct", "auto-delete", nil), plainQueue, unbind("q", "x", "a", nil), exchangeThere, bind("q", "x", "a", nil),
		bind("q", "x", "b", nil), unbind("q", "x", "a", nil), exchangeThere, deleteQueue("q", ""), exchangeThere,
	},
	"the last queue of a channel": {
		declareQueue("", "exclusive", nil), bind("", "amq.direct", "k", nil), publish("amq.direct", "k", "", body("a")), get("", ""), purge(""),
		deleteQueue("", ""), get("", "").on(second),
	},
	"names": {
		declareQueue("a.b", "durable", nil), declareQueue("a_b", "durable", nil), declareQueue("A.b", "durable", nil), declareQueue("..", "durable", nil),
		declareQueue("w@h:1/ü %2f", "durable", nil), declareQueue("__consumer_offsets", "durable", nil), declareQueue(strings.Repeat("é", 127), "durable", nil),
		send("a.b", "a"), send("..", "b"), send("w@h:1/ü %2f", "c"), send("__consumer_offsets", "d"), send(strings.Repeat("é", 127), "e"),
	},
	"deleting": {
		plainQueue, plainExchange, bind("q", "x", "", nil), deleteExchange("x", "if-unused"), send("q", "a"), send("q", "b"), deleteQueue("q", "if-empty"),
		qos(1, "").then(consume("q", "", nil)).on(apart), deleteQueue("q", "if-unused"), deleteQueue("q", ""), settle(0, "nack requeue").on(apart),
		deleteQueue("q", ""), plainQueue, publish("x", "", "mandatory", body("c")), deleteExchange("x", "if-unused"), deleteExchange("x", ""),
	},
	"matching headers": {
		plainQueue, declareExchange("x", "headers", "", nil), bind("q", "x", "", table{"x-match": "any-with-x", "x-a": "1", "b": nil, "n": int8(1)}),
		publish("x", "", "mandatory", message{Headers: table{"x-a": "1"}}), publish("x", "", "mandatory", message{Headers: table{"b": "any"}}),
		publish("x", "", "mandatory", message{Headers: table{"n": int64(1)}}), publish("x", "", "mandatory", message{Headers: table{"n": "1"}}),
		publish("x", "", "mandatory", message{}), bind("q", "x", "", table{"x-ignored": "1"}), publish("x", "", "mandatory", message{}),
	},
	"a transaction routes at once": {
		plainQueue, plainExchange, publish("x", "", "", body("early")).on(inTx), bind("q", "x", "", nil), publish("x", "", "", body("late")).on(inTx),
		deleteExchange("x", ""), commit, get("q", ""),
	},
	"direct reply-to": {
		plainQueue, consume("amq.rabbitmq.reply-to", "", nil), publish("", "q", "", message{ReplyTo: "amq.rabbitmq.reply-to"}),
		consume("amq.rabbitmq.reply-to", "no-ack", nil), publish("", "q", "", message{ReplyTo: "amq.rabbitmq.reply-to"}), get("q", "no-ack").on(apart),
		reply("a").on(apart), reply("b").on(second), cancel("amq.rabbitmq.reply-to"), reply("late").on(apart),
	},
}

// differenceScenes name where the gateway departs from RabbitMQ 4.2.5. The manual lists the same.
var differenceScenes = map[string][]step{
	"more than sixteen priorities": {
		declareQueue("q", "durable", table{"x-max-priority": int32(100)}), publish("", "q", "", message{Priority: 99}), publish("", "q", "", message{Priority: 100}),
		peek("q", func(d amqp091.Delivery) any { return d.Priority }).but("those above 10 share five levels", "uint8(100)", "uint8(99)"),
	},
	"priorities in a quorum queue": {
		declareQueue("q", "durable", table{"x-queue-type": "quorum"}), publish("", "q", "", message{Priority: 1}), publish("", "q", "", message{Priority: 4}),
		publish("", "q", "", message{Priority: 5}),
		peek("q", func(d amqp091.Delivery) any { return d.Priority }).but("RabbitMQ prefers those above 4", "uint8(5)", "uint8(1)"),
	},
	"CC in a dead letter with a new key": {
		declareQueue("q", "durable", table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}), declareQueue("dead", "durable", nil),
		publish("", "q", "", message{Headers: table{"CC": []any{"a"}}}), get("q", ""), settle(0, "reject"),
		peek("dead", func(d amqp091.Delivery) any { return d.Headers["CC"] }).but("the gateway removes it", `["a"]`, "<nil>(<nil>)"),
	},
	"unbinding another connection's exclusive queue": {
		declareQueue("q", "exclusive", nil), unbind("q", "amq.topic", "k", nil).on(apart).but("the gateway refuses", "ok", "405 RESOURCE_LOCKED"),
	},
	"a requeue beyond the limit of length": {
		declareQueue("q", "durable", table{"x-max-length": int32(1)}), qos(1, ""), consume("q", "", nil), send("q", "a"), send("q", "b"),
		settle(0, "reject requeue").then(awaitDelivery).but("RabbitMQ drops the head although a consumer waits", `tag 1, "b"`, `tag 1, "a"`),
	},
	"the order of dead letters with priorities": {
		declareQueue("q", "durable", table{"x-max-priority": int32(3), "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}),
		declareQueue("dead", "durable", nil), consume("q", "", nil), send("q", "low"), publish("", "q", "", message{Body: []byte("high"), Priority: 2}),
		settle(1, "nack multiple"),
		peek("dead", func(d amqp091.Delivery) any { return string(d.Body) }).but("RabbitMQ orders those of one nack by priority", `"high"`, `"low"`),
	},
	"a commit to a deleted queue": {
		plainQueue, send("q", "a").on(inTx), deleteQueue("q", ""), commit.but("RabbitMQ closes the connection", "506 RESOURCE_ERROR", "ok"),
	},
}

// refusalScenes has a scene for each step that RabbitMQ refuses, or might be expected to.
func refusalScenes() map[string][]step {
	refused := []step{
		declareExchange("x", "fanout", "", nil), declareExchange("x", "direct", "durable", nil), declareExchange("x", "direct", "auto-delete", nil),
		declareExchange("x", "direct", "internal", nil), declareExchange("x", "direct", "", table{"alternate-exchange": "y"}),
		declareExchange("y", "unknown", "", nil), declareExchange("y", "direct", "passive", nil), declareExchange("", "direct", "durable", nil),
		declareExchange("amq.new", "direct", "", nil), declareExchange("amq.topic", "topic", "durable", nil), deleteExchange("amq.topic", ""), deleteExchange("", ""),
		declareExchange("y", "direct", "", table{"alternate-exchange": int32(1)}),
		declareExchange("y", "direct", "internal", nil).then(publish("y", "", "", body("a"))),
		declareQueue("q", "", nil), declareQueue("q", "durable auto-delete", nil), declareQueue("q", "durable exclusive", nil),
		declareQueue("q", "durable", table{"x-message-ttl": int32(1)}), declareQueue("q", "durable", table{"note": "a"}),
		declareQueue("q", "durable", table{"x-queue-type": "classic"}), declareQueue("q", "durable", table{"x-queue-type": "quorum"}),
		declareQueue("amq.new", "durable", nil), declareQueue("r", "passive", nil),
		bind("r", "x", "", nil), bind("q", "y", "", nil), bind("q", "", "k", nil), unbind("q", "", "q", nil), unbind("r", "y", "", nil),
		bind("q", "amq.match", "", table{"x-match": "some"}), bindExchange("x", "y", "", nil), bindExchange("", "x", "", nil), bindExchange("x", "", "", nil),
		publish("y", "", "", body("a")), publish("", "q", "immediate", body("a")), publish("", "q", "", message{UserId: "another"}),
		publish("", "q", "", message{Expiration: "soon"}), publish("", "q", "", message{Expiration: "-1"}),
		publish("", "q", "", message{Headers: table{"CC": "q"}}), publish("y", "", "", body("a")).on(inTx),
		get("r", ""), purge("r"), consume("r", "", nil), consume("q", "", nil).then(consume("q", "", nil)), cancel("unknown"),
		consume("q", "", table{"x-priority": "high"}), settleTag(1, "ack"), settleTag(1, "nack multiple"), settleTag(1, "reject"), settleTag(0, "ack multiple"),
		settleTag(1, "ack").on(inTx), recoverAll(""), commit.on(first), rollback.on(first),
		command("tx.select", func(a *actor) error { return a.Tx() }), command("confirm.select", func(a *actor) error { return a.Confirm(false) }).on(inTx),
		command("channel.flow off", func(a *actor) error { return a.Flow(false) }), command("channel.flow on", func(a *actor) error { return a.Flow(true) }),
	}
	for _, args := range []table{
		{"x-message-ttl": int32(-1)},
		{"x-message-ttl": "1"},
		{"x-expires": int32(0)},
		{"x-max-length": int32(-1)},
		{"x-max-length-bytes": "1"},
		{"x-overflow": "unknown"},
		{"x-max-priority": int32(256)},
		{"x-dead-letter-exchange": int32(1)},
		{"x-dead-letter-routing-key": "k"},
		{"x-queue-type": "unknown"},
		{"x-queue-mode": "lazy"},
		{"x-single-active-consumer": "yes"},
	} {
		refused = append(refused, declareQueue("r", "durable", args))
	}
	scenes := map[string][]step{}
	for _, s := range refused {
		scenes["refusing "+strings.ReplaceAll(strings.TrimSpace(s.String()), `"`, "")] = []step{plainQueue, plainExchange, s}
	}
	return scenes
}

func deliveryScenes(kind flags) map[string][]step {
	queue, three := declareQueue("q", kind, nil), send("q", "a").then(send("q", "b")).then(send("q", "c"))
	everything := message{
		ContentType: "text/plain", ContentEncoding: "gzip", DeliveryMode: 2, Priority: 9, CorrelationId: "\xff", ReplyTo: "r", Expiration: "3600000",
		MessageId: "m", Timestamp: time.Unix(1e9, 0), Type: "t", UserId: "guest", AppId: "app", Body: make([]byte, 500_000),
		Headers: table{
			"bool": true, "int8": int8(-1), "byte": byte(1), "int16": int16(-2), "int32": int32(-3), "int64": int64(-4), "float32": float32(0.5), "float64": 0.25,
			"decimal": amqp091.Decimal{Scale: 2, Value: 314}, "text": "ü", "bytes": []byte{0, 255}, "when": time.Unix(1e9, 0), "void": nil,
			"array": []any{"a", int32(1), table{}}, "table": table{"": "empty name"}, "vivarium.subject": "mine",
		},
	}
	return map[string][]step{
		"properties":       {queue, publish("", "q", "", everything), publish("", "q", "", message{}), get("q", ""), closeChannel, consume("q", "", nil)},
		"requeue in place": {queue, three, qos(1, ""), consume("q", "", nil), settle(0, "reject requeue"), settle(0, "ack"), recoverAll("requeue"), settle(0, "ack")},
		"twice":            {queue, three, get("q", ""), get("q", ""), settleTag(1, "ack"), settleTag(1, "ack"), get("q", "")},
		"cancel keeps":     {queue, three, consume("q", "", nil), cancel("q"), settle(1, "ack"), closeChannel, consume("q", "no-ack", nil)},
		"purge spares":     {queue, three, get("q", ""), purge("q"), settle(0, "nack requeue"), get("q", "")},
		"round robin":      {queue, consume("q", "", nil), consume("q", "", nil).on(second), send("q", "a"), send("q", "b"), send("q", "c"), send("q", "d")},
		"global prefetch":  {queue, three, qos(1, "global"), consume("q", "", nil), qos(2, "global"), settle(0, "ack")},
		"exclusive consumer": {
			queue, consume("q", "", nil), consume("q", "exclusive", nil).on(second), cancel("q"), consume("q", "exclusive", nil).on(second), consume("q", "", nil),
		},
		"consumer priorities": {
			queue, consume("q", "", nil), qos(2, "").then(consume("q", "", table{"x-priority": int32(1)})).on(second), send("q", "a"), send("q", "b"), send("q", "c"),
		},
		"transaction": {
			queue, send("q", "a").on(inTx), rollback, three.on(inTx), send("nowhere", "d").on(inTx), commit, get("q", "").on(inTx), settleTag(1, "ack").on(inTx),
			rollback, settleTag(1, "reject requeue").on(inTx), commit, get("q", "").on(inTx), settleTag(2, "ack").on(inTx), closeChannel.on(inTx),
		},
	}
}

func argumentScenes(kind flags) map[string][]step {
	dead, three := declareQueue("dead", kind, nil), send("q", "a").then(send("q", "b")).then(send("q", "c"))
	limited := func(args table) step {
		args["x-dead-letter-exchange"], args["x-dead-letter-routing-key"] = "", "dead"
		return declareQueue("q", kind, args)
	}
	expiring := func(text, ms string) step { return publish("", "q", "", message{Body: []byte(text), Expiration: ms}) }
	urgent := func(priority uint8) step {
		return publish("", "q", "", message{Body: []byte{priority}, Priority: priority})
	}
	reject, drain := get("q", "").then(settle(0, "reject")), consume("dead", "no-ack", nil).on(second)
	return map[string][]step{
		"a message's time to live": {dead, limited(table{}), expiring("a", "30").then(awaitCount("q", 0)), drain},
		"a queue's time to live":   {dead, limited(table{"x-message-ttl": int32(30)}), expiring("a", "3600000").then(awaitCount("q", 0)), drain},
		"no time to live":          {dead, limited(table{"x-message-ttl": int32(0)}), send("q", "a").then(awaitCount("q", 0)), consume("q", "", nil), send("q", "b"), drain},
		"drop head":                {dead, limited(table{"x-max-length": int32(2)}), three, get("q", ""), send("q", "d"), settle(0, "reject requeue"), drain},
		"no length":                {dead, limited(table{"x-max-length": int32(0)}), send("q", "a"), consume("q", "", nil), send("q", "b"), drain},
		"bytes":                    {dead, limited(table{"x-max-length-bytes": int32(3)}), three, send("q", "de"), drain},
		"reject publish":           {dead, limited(table{"x-max-length": int32(2), "x-overflow": "reject-publish"}), three, get("q", ""), send("q", "d"), send("q", "e").on(inTx), commit},
		"priorities":               {declareQueue("q", kind, table{"x-max-priority": int32(3)}), urgent(0), urgent(3), urgent(1), urgent(9), urgent(2), get("q", ""), consume("q", "", nil)},
		"ten priorities":           {declareQueue("q", kind, table{"x-max-priority": int32(10)}), urgent(0), urgent(1), urgent(2), urgent(6), urgent(7), urgent(8), urgent(9), urgent(10), consume("q", "", nil)},
		"single active consumer": {
			declareQueue("q", kind, table{"x-single-active-consumer": true}), consume("q", "", nil), consume("q", "", nil).on(second), three, closeChannel,
		},
		"rejecting after a deletion": {dead, limited(table{}), send("q", "a"), get("q", ""), deleteQueue("q", ""), settle(0, "reject"), send("dead", "b"), drain},
		"retry": {
			declareQueue("dead", kind, table{"x-message-ttl": int32(30), "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}), limited(table{}),
			send("q", "a"), reject.then(awaitCount("q", 1)), reject.then(awaitCount("q", 1)), get("q", ""),
		},
		"a cycle of expiry": {
			declareQueue("q", kind, table{"x-message-ttl": int32(30), "x-dead-letter-exchange": "x"}), dead, declareExchange("x", "fanout", "", nil),
			bind("q", "x", "", nil), bind("dead", "x", "", nil), send("q", "a").then(awaitCount("q", 0)), drain,
		},
		"dead letters keep their keys": {
			declareQueue("q", kind, table{"x-dead-letter-exchange": "x"}), dead, send("q", "lost"), reject, plainExchange, bind("dead", "x", "copy", nil),
			publish("", "q", "", message{Headers: table{"CC": []any{"copy"}, "BCC": []any{"blind"}}}), reject, drain,
		},
	}
}
