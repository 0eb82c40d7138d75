package stomp_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/stomp"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

func TestLogin(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, stomp.Config{VirtualHosts: []string{"other"}})
		for text, summary := range map[string]string{
			"SEND|destination:/queue/a||":           "Illegal command",
			"CONNECT|accept-version:0.9,2.0||":      "Version mismatch",
			"CONNECT|host:othre||":                  "Bad CONNECT",
			"CONNECT|heart-beat:1||":                "Bad CONNECT",
			"CONNECT|content-length:2000||":         "Malformed frame",
			"GET / HTTP/1.1\r|no header at all\r||": "Malformed frame",
		} {
			c := g.dial()
			c.send(text)
			c.fails(summary)
		}
		c := g.dial()
		c.send("STOMP|accept-version:1.0,1.1|host:other|login:ann|passcode:x|heart-beat:0,10||")
		c.expect("CONNECTED", "version:1.1", "heart-beat:1000,0")
		c.do("SEND|destination:/queue/a||x")
		clients := g.Clients()
		require.Len(t, clients, 1)
		require.Equal(t, "other ann", clients[0].VirtualHost+" "+clients[0].User)
		c.send("CONNECT||")
		c.fails("Illegal command")

		c = g.connect()
		c.send("SUBSCRIBE|id:1|destination:/amq/queue/a||")
		require.Contains(t, c.fails("not_found"), "no queue 'a' in vhost '/'")
	})
}

func TestHeartbeats(t *testing.T) {
	withGateway(t, func(g *gateway) {
		c := g.dial()
		c.send("CONNECT|accept-version:1.2|heart-beat:2000,3000||")
		c.expect("CONNECTED", "heart-beat:3000,2000")
		var last time.Time
		for range 10 {
			_, err := c.conn.Write([]byte("\r\n"))
			require.NoError(g.s, err)
			last = time.Now()
			beat, err := c.reader.Source.ReadByte()
			require.NoError(g.s, err)
			require.Equal(g.s, byte('\n'), beat)
			require.Less(g.s, time.Since(last), 3*time.Second)
		}
		c.fails("Heartbeat missed")
		require.Greater(g.s, time.Since(last), 4*time.Second)
	})
}

func TestVersionsEscapeAndAcknowledge(t *testing.T) {
	withGateway(t, func(g *gateway) {
		old := g.dial()
		old.reader.Version = frame.V10
		old.send("CONNECT|host: 127.0.0.1||")
		old.expect("CONNECTED", "version:1.0")
		old.do("SUBSCRIBE|destination: /queue/a|ack: client||")
		c := g.connect()
		c.do("SEND\r|destination:/queue/a\r|k:" + `a\cb\\\n` + "\r|content-length:3\r|\r|x\x00y")
		f := old.expect("MESSAGE", `k:a:b\\n`)
		require.Equal(g.s, "x\x00y", string(f.Body))
		_, hasSubscription := f.Get("subscription")
		_, hasAck := f.Get("ack")
		require.False(g.s, hasSubscription || hasAck)
		id, _ := f.Get("message-id")
		old.do("ACK|message-id:" + id + "||")
		old.do("UNSUBSCRIBE|destination:/queue/a||")
		old.do(`SEND|destination:/queue/a|path:C:\new||z`)
		c.do("SUBSCRIBE|id:1|destination:/queue/a||")
		c.message("z", `path:C:\new`)
	})
}

func TestRefusedFramesLeaveTheConnectionOpen(t *testing.T) {
	long := strings.Repeat("x", 256)
	withGateway(t, func(g *gateway) {
		c := g.connect()
		for _, refused := range []struct{ frame, summary, detail string }{
			{"HELLO|", "Bad command", "HELLO"},
			{"SEND|", "Missing destination", "destination"},
			{"SEND|destination:/queues/a|", "Unknown destination", "/queues/a"},
			{"SEND|destination:|", "Invalid destination", "empty"},
			{"SEND|destination:/queue|", "Invalid destination", "empty"},
			{"SEND|destination:/topic/a/b|", "Invalid destination", "%2F"},
			{"SEND|destination:/exchange//a|", "Invalid destination", "empty"},
			{"SEND|destination:/topic/" + long + "|", "Invalid destination", "255"},
			{"SEND|destination:/temp-queue/a|", "Invalid destination", "reply-to"},
			{"SEND|destination:a|message-id:1|", "Invalid header", "amqp-message-id"},
			{"SEND|destination:a|priority:256|", "Invalid header", "priority"},
			{"SEND|destination:a|persistent:yes|", "Invalid header", "persistent"},
			{"SEND|destination:a|type:" + long + "|", "Invalid header", "type"},
			{"SEND|destination:a|" + long + ":|", "Invalid header", "255"},
			{"SEND|destination:a|x-max-length:few|", "Invalid header", "x-max-length"},
			{"SEND|destination:a|transaction:t|", "Bad transaction", `"t"`},
			{"SUBSCRIBE|destination:a|ack:manual|", "Invalid header", "manual"},
			{"SUBSCRIBE|destination:a|prefetch-count:-1|", "Invalid header", "prefetch-count"},
			{"SUBSCRIBE|destination:a|selector:a=1|", "Invalid header", "selectors"},
			{"SUBSCRIBE|destination:a|x-queue-name:b|", "Invalid header", "x-queue-name"},
			{"SUBSCRIBE|destination:/amq/queue/a|x-expires:1|", "Invalid header", "declares no queue"},
			{"SUBSCRIBE|destination:/topic/a|durable:true|", "Missing Header", "id"},
			{"SUBSCRIBE|destination:a|id:/temp-queue/a|", "Invalid id", "/temp-queue/"},
			{"UNSUBSCRIBE|", "Missing destination or id", "id"},
			{"UNSUBSCRIBE|id:1|", "No subscription found", `"1"`},
			{"ACK|message-id:1|", "Missing header", "id"},
			{"NACK|id:T_1@@session-earlier@@1|", "Invalid header", "this connection"},
			{"BEGIN|", "Missing transaction", "transaction"},
			{"ABORT|transaction:t|", "Bad transaction", `"t"`},
		} {
			c.send(refused.frame + "receipt:r||")
			require.Contains(g.s, string(c.expect("ERROR", "message:"+refused.summary, "receipt-id:r").Body), refused.detail)
		}
		c.send("SUBSCRIBE|id:1|destination:/amq/queue/a||") // none of them has declared it
		c.fails("not_found")
	})
}

func TestFatalFramesFollowTheReceiptsBeforeThem(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, stomp.Config{MessageBytesMax: 2000})
		for text, summary := range map[string]string{
			"SEND|destination:a|content-length:2001||":               "Malformed frame",
			"SEND|destination:a||" + strings.Repeat("x", 2001):       "Malformed frame",
			`SEND|destination:a|k:\t||`:                              "Malformed frame",
			"SEND|destination:/exchange/none||":                      "not_found",
			"SEND|destination:a|x-max-length:1||":                    "precondition_failed",
			"SEND|destination:a|user-id:other||":                     "precondition_failed",
			"SUBSCRIBE|destination:/exchange/none||":                 "not_found",
			"SUBSCRIBE|destination:b|x-queue-type:stream||":          "precondition_failed",
			"BEGIN|transaction:t||\x00BEGIN|transaction:t||":         "Bad transaction",
			"BEGIN|transaction:t||\x00SEND|transaction:t||":          "Missing destination",
			"SUBSCRIBE|destination:c||\x00SUBSCRIBE|destination:c||": "Duplicated subscription identifier",
		} {
			c := g.connect()
			c.send("SEND|destination:a|receipt:1||x", text)
			c.expect("RECEIPT", "receipt-id:1")
			c.fails(summary)
		}
		g.holds("a", strings.Repeat("x", 11))
	})
}

func TestReceiptsKeepTheOrderOfTheirFrames(t *testing.T) {
	withGateway(t, func(g *gateway) {
		c := g.connect()
		var frames []string
		for i, f := range []string{"SEND|destination:a", "SEND|destination:/topic/none", "BEGIN|transaction:t", "SEND|destination:a", "SUBSCRIBE|destination:b", "SEND|destination:a", "DISCONNECT"} {
			frames = append(frames, fmt.Sprintf("%s|receipt:%d||x", f, i))
		}
		c.send(frames...)
		for i := range frames {
			c.expect("RECEIPT", fmt.Sprint("receipt-id:", i))
		}
		c.closed()
	})
}

func TestAcknowledgements(t *testing.T) {
	withGateway(t, func(g *gateway) {
		g.fill("/queue/each", "abc")
		g.fill("/queue/upto", "def")
		c := g.connect()
		c.do("SUBSCRIBE|id:1|destination:/queue/each|ack:client-individual||")
		_, b, _ := c.message("a"), c.message("b"), c.message("c")
		c.do("SUBSCRIBE|id:2|destination:/queue/upto|ack:client||")
		_, e, _ := c.message("d"), c.message("e"), c.message("f")
		c.do("ACK" + b)
		c.do("ACK" + e)
		c.do("UNSUBSCRIBE|id:1||")
		g.holds("each", "ac")
		c.do("SUBSCRIBE|id:1|destination:/queue/each|ack:client||")
		c.send("ACK" + b)
		c.expect("ERROR", "message:Subscription not found")
		c.send("ACK" + e)
		c.fails("precondition_failed")
		g.holds("upto", "f")
	})
}

func TestPrefetchAndNack(t *testing.T) {
	withGateway(t, func(g *gateway) {
		dead := g.connect()
		dead.do("SUBSCRIBE|id:1|destination:/queue/dead||")
		c := g.connect()
		c.do("SUBSCRIBE|id:1|destination:/queue/a|ack:client|prefetch-count:1|x-dead-letter-exchange:|x-dead-letter-routing-key:dead||")
		c.send("SEND|destination:/queue/a||a", "SEND|destination:/queue/a||b")
		id := c.message("a", "redelivered:false", "subscription:1", "destination:/queue/a")
		c.quiet()
		c.send("NACK" + id)
		c.send("NACK|requeue:false" + c.message("a", "redelivered:true"))
		c.message("b")
		dead.message("a", "x-first-death-reason:rejected")
	})
}

func TestUnsubscribeRequeuesWhatAnAbortedTransactionAcknowledged(t *testing.T) {
	withGateway(t, func(g *gateway) {
		g.fill("/queue/in", "a")
		c := g.connect()
		c.do("SUBSCRIBE|id:1|destination:/queue/in|ack:client-individual||")
		c.send("BEGIN|transaction:t||", "ACK|transaction:t"+c.message("a"), "ABORT|transaction:t||")
		c.do("UNSUBSCRIBE|id:1||")
		g.holds("in", "a")
	})
}

func TestTransactions(t *testing.T) {
	withGateway(t, func(g *gateway) {
		g.fill("/queue/in", "abc")
		c := g.connect()
		c.do("SUBSCRIBE|id:1|destination:/queue/in|ack:client-individual||")
		a, b, last := c.message("a"), c.message("b"), c.message("c")
		c.send("BEGIN|transaction:kept||", "BEGIN|transaction:aborted||", "BEGIN|transaction:open||",
			"SEND|destination:out|transaction:kept|receipt:2||2", "SEND|destination:out|transaction:aborted|receipt:x||x",
			"SEND|destination:out|transaction:open||y", "SEND|destination:out||1",
			"ACK|transaction:kept"+a, "ACK|transaction:aborted"+b, "ACK|transaction:open"+last)
		c.do("UNSUBSCRIBE|id:1||")
		c.do("ABORT|transaction:aborted||")
		g.holds("in", "")
		c.send("COMMIT|transaction:kept|receipt:commit||")
		c.expect("RECEIPT", "receipt-id:2")
		c.expect("RECEIPT", "receipt-id:commit")
		c.disconnect()
		g.holds("in", "bc")
		g.holds("out", "12")
	})
}

func TestTopicsAndDurableSubscriptions(t *testing.T) {
	const durable = "|id:mine|destination:/topic/a.#|durable:true|auto-delete:false||"
	withStage(t, 1, func(s *stage) {
		g := s.start(1, stomp.Config{})
		c := g.connect()
		c.do("SUBSCRIBE" + durable)
		require.NoError(t, g.Shutdown(s.ctx))
		c.fails("connection_forced")

		g = s.start(2, stomp.Config{})
		c = g.connect()
		c.do("SUBSCRIBE|id:1|destination:/topic/a.*||")
		g.fill("/topic/a.b.c", "1")
		g.fill("/exchange/amq.topic/a.b%2Fü", "2")
		c.message("2", "destination:/topic/a.b%2F%C3%BC")
		c.do("UNSUBSCRIBE|id:1||")
		g.holds("stomp-subscription-o5zF2XRKXuQjxfJQJZpUlg", "12") // a later release must find this queue

		g.fill("/topic/a", "3")
		c.do("SUBSCRIBE" + durable)
		c.message("3")
		c.do("UNSUBSCRIBE" + durable)
		g.fill("/topic/a", "4")
		c.do("SUBSCRIBE" + durable)
		c.quiet()
	})
}

func TestRequestAndReplyAcrossGateways(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		caller, service := s.start(1, stomp.Config{}).connect(), s.start(2, stomp.Config{}).connect()
		service.do("SUBSCRIBE|id:1|destination:/queue/service||")
		replyTos := map[string]bool{}
		for _, id := range []string{"1", "2"} {
			caller.do("SEND|destination:/queue/service|reply-to:/temp-queue/r|correlation-id:" + id + "||?")
			replyTo, _ := service.expect("MESSAGE", "correlation-id:"+id).Get("reply-to")
			require.True(t, strings.HasPrefix(replyTo, "/reply-queue/"), replyTo)
			service.do("SEND|destination:" + replyTo + "|correlation-id:" + id + "||!")
			caller.message("!", "subscription:/temp-queue/r", "correlation-id:"+id)
			replyTos[replyTo] = true
		}
		require.Len(t, replyTos, 1)
	})
}

func TestDeletedQueue(t *testing.T) {
	const shared = "|id:1|destination:/topic/t|x-queue-name:q|durable:true|auto-delete:false||"
	withGateway(t, func(g *gateway) {
		owner, receiver, sender := g.connect(), g.connect(), g.connect()
		sender.do("SEND|destination:/queue/q||a")
		receiver.do("SUBSCRIBE|id:7|destination:/queue/q|ack:client||")
		receiver.message("a")
		owner.do("SUBSCRIBE" + shared)
		owner.do("UNSUBSCRIBE" + shared)
		receiver.expect("ERROR", "message:Server cancelled subscription", "subscription:7")
		sender.send("SEND|destination:/queue/q|receipt:r||b")
		sender.fails("not_found")
		receiver.do("SEND|destination:/queue/q||c") // it knows, and declares the queue again
		g.holds("q", "c")
	})
}

func TestMessageForAMissingQueueGetsNoReceipt(t *testing.T) {
	withGateway(t, func(g *gateway) {
		c := g.connect()
		c.do("SEND|destination:/reply-queue/gone||a") // its requester has left
		c.send("SEND|destination:/amq/queue/none|receipt:r||a")
		require.Contains(t, c.fails("not_found"), "'none' does not exist")

		c = g.connect()
		c.send("BEGIN|transaction:t||", "SEND|destination:/amq/queue/none|transaction:t||a", "COMMIT|transaction:t|receipt:r||")
		c.fails("not_found")
	})
}

func TestRefusedMessageGetsNoReceipt(t *testing.T) {
	withGateway(t, func(g *gateway) {
		c := g.connect()
		c.do("SEND|destination:/queue/a|x-max-length:1|x-overflow:reject-publish||a")
		c.send("SEND|destination:/queue/a||b", "SEND|destination:/queue/a|receipt:c||c", "SEND|destination:/topic/t|receipt:d||d")
		_, named := c.expect("ERROR", "message:Message not confirmed").Get("receipt-id")
		require.False(g.s, named)
		c.expect("ERROR", "message:Message not confirmed", "receipt-id:c")
		c.expect("RECEIPT", "receipt-id:d")
		g.holds("a", "a")
	})
}
