package stomp

import (
	"strings"
	"testing"
)

// A script is a list of steps. A step is one of:
//
//	a frame, with | for LF, $ for the script's own name, and {header} for a header of the last MESSAGE
//	"<" for a frame that must come now, or "<<" for two in any order
//	a version, which opens another connection, or "dial" for one that has not logged in
//	"swap", which goes back to the connection before
type script struct {
	name  string
	steps []string
	// The name says what differs if these are set. Each is a text that only that server's transcript has.
	rabbit, ours string
}

const (
	subscribed = "SUBSCRIBE|id:1|destination:/topic/$|receipt:s||"
	// alive gets a receipt if the connection is open.
	alive = "BEGIN|transaction:alive|receipt:alive||"
)

func alike(name string, steps ...string) script { return script{name: name, steps: steps} }

// refused is a script in which a frame gets an ERROR, and the connection goes on.
func refused(name, frame string) script { return alike(name, "1.2", frame, "<", alive, "<") }

// ending is one in which it ends.
func ending(name, frame string) script { return alike(name, "1.2", frame, "<", "<") }

func differs(name, rabbit, ours string, steps ...string) script {
	return script{name, steps, rabbit, ours}
}

var scripts = []script{
	alike("no version is 1.0", "dial", "CONNECT||", "<"),
	alike("the highest version", "dial", "STOMP|accept-version:1.0,1.2,1.1,2.0|host:/|heart-beat:30000,40000||", "<"),
	alike("short heartbeats", "dial", "CONNECT|accept-version:1.1|heart-beat:0,10||", "<"),
	alike("no common version", "dial", "CONNECT|accept-version:2.0||", "<"),
	alike("unknown virtual host", "dial", "CONNECT|accept-version:1.2|host:$||", "<"),
	alike("no login", "dial", "SEND|destination:/queue/$||", "<"),
	alike("disconnect", "1.2", "DISCONNECT|receipt:d||", "<", "<"),
	alike("1.0 without an id", "1.0", "SUBSCRIBE|destination: /queue/$|ack: client||", "SEND|destination:/queue/$|a: b||x", "<",
		"ACK|message-id:{message-id}|receipt:a||", "<", "UNSUBSCRIBE|destination:/queue/$|receipt:u||", "<"),
	alike("escapes", "1.2", subscribed, "<", `SEND|destination:/topic/$|a\c\n:\\\r:|a\c\n:2||x`, "<"),
	alike("CRLF", "1.2", subscribed, "<", "\r||SEND\r|destination:/topic/$\r|\r|x\r|", "<"),
	alike("escaped names", "1.2", "SUBSCRIBE|id:1|destination:/topic/$.#|receipt:s||", "<", "SEND|destination:/topic/$.a%2Fb%20ü||", "<"),
	alike("a bare name is a queue", "1.2", "SEND|destination:$|receipt:r||x", "<", "SUBSCRIBE|id:1|destination:/amq/queue/$||", "<"),
	alike("an exchange without a key", "1.2", "SUBSCRIBE|id:1|destination:/exchange/amq.fanout|receipt:s||", "<", "SEND|destination:/exchange/amq.fanout||x", "<"),
	differs("a missing queue refuses a message", "RECEIPT r", "not_found", "1.2", "SEND|destination:/amq/queue/$|receipt:r||x", "<"),
	alike("headers replace none of the server's", "1.2", subscribed, "<", "SEND|destination:/topic/$|subscription:2|redelivered:true||x", "<"),
	alike("request and reply", "1.2", "SEND|destination:/queue/$|reply-to:/temp-queue/t||?", "1.1", "SUBSCRIBE|id:1|destination:/queue/$||", "<",
		"SEND|destination:{reply-to}||!", "swap", "<"),
	alike("a durable subscription ends", "1.2", "SUBSCRIBE|id:1|destination:/topic/$|durable:true|auto-delete:false||", "UNSUBSCRIBE|id:1||",
		"SEND|destination:/topic/$||kept", "SUBSCRIBE|id:1|destination:/topic/$|durable:true|auto-delete:false||", "<", "UNSUBSCRIBE|id:1|durable:true||",
		"SEND|destination:/topic/$||lost", "SUBSCRIBE|id:1|destination:/topic/$|durable:true|auto-delete:false||", "SEND|destination:/topic/$||new", "<"),
	alike("a deleted queue cancels", "1.2", "SUBSCRIBE|id:1|destination:/topic/$|x-queue-name:$|durable:true|receipt:s||", "<",
		"1.2", "SUBSCRIBE|id:1|destination:/topic/$|x-queue-name:$|durable:true||", "UNSUBSCRIBE|id:1|x-queue-name:$|durable:true||", "swap", "<", alive, "<"),
	alike("an exclusive queue", "1.2", "SUBSCRIBE|id:1|destination:/queue/$|durable:false|receipt:s||", "<", "1.2", "SUBSCRIBE|id:1|destination:/amq/queue/$||", "<", "<"),
	alike("other arguments", "1.2", "SEND|destination:/queue/$|x-max-length:5|receipt:r||", "<", "1.2", "SUBSCRIBE|id:1|destination:/queue/$||", "<", "<"),
	alike("a transaction's receipts", "1.2", "BEGIN|transaction:t||", "SEND|destination:/queue/$|transaction:t|receipt:s||", alive, "<",
		"COMMIT|transaction:t|receipt:c||", "<<"),
	alike("a second ACK", "1.2", "SUBSCRIBE|id:1|destination:/queue/$|ack:client||", "SEND|destination:/queue/$||", "<", "ACK|id:{ack}||", "ACK|id:{ack}||", "<", "<"),
	alike("a second id", "1.2", subscribed, "<", "SUBSCRIBE|id:1|destination:/topic/$||", "<", "<"),
	refused("unknown command", "HELLO||"),
	refused("no destination", "SEND||"),
	refused("unknown destination", "SEND|destination:/queues/a||"),
	refused("empty name", "SEND|destination:/queue/||"),
	refused("slash in a name", "SEND|destination:/topic/a/b||"),
	refused("default exchange", "SEND|destination:/exchange//a||"),
	refused("temporary queue", "SUBSCRIBE|id:1|destination:/temp-queue/a||"),
	refused("message-id", "SEND|destination:/topic/$|message-id:1||"),
	refused("durable without id", "SUBSCRIBE|destination:/topic/$|durable:true||"),
	refused("unknown subscription", "UNSUBSCRIBE|id:1||"),
	refused("no subscription", "UNSUBSCRIBE||"),
	refused("no message", "ACK||"),
	refused("invalid message", "NACK|id:1||"),
	refused("no transaction", "BEGIN||"),
	refused("unknown transaction", "COMMIT|transaction:t||"),
	ending("unknown exchange", "SEND|destination:/exchange/$/a||"),
	ending("subscription to an unknown exchange", "SUBSCRIBE|id:1|destination:/exchange/$/a||"),
	ending("unknown queue", "SUBSCRIBE|id:1|destination:/amq/queue/$||"),
	ending("another user", "SEND|destination:/topic/$|user-id:other||"),
	ending("invalid expiration", "SEND|destination:/topic/$|expiration:soon||"),
	ending("invalid argument", "SUBSCRIBE|id:1|destination:/queue/$|x-message-ttl:-1||"),

	differs("an address as the host means /", "Bad CONNECT", "CONNECTED", "dial", "CONNECT|accept-version:1.2|host:127.0.0.1||", "<"),
	differs("a malformed frame gets an ERROR", "closed", "ERROR Malformed frame", "1.2", `SEND|a:\t||`, "<"),
	differs("an ERROR names an invalid number", "Processing error", "Invalid header", "1.2", "SEND|destination:/topic/$|priority:high||", "<"),
	differs("1.0 has no escapes", "closed", `a:C:\\temp`, "1.0", subscribed, "<", `SEND|destination:/topic/$|a:C:\temp||`, "<"),
	differs("heartbeats are not rounded to seconds", "heart-beat:2000,0", "heart-beat:2500,0", "dial", "CONNECT|heart-beat:0,2500||", "<"),
	differs("a selector is refused", "RECEIPT s", "Invalid header", "1.2", "SUBSCRIBE|id:1|destination:/topic/$|selector:a=1|receipt:s||", "<"),
	differs("arguments for an existing queue are refused", "RECEIPT s", "Invalid header", "1.2", "SEND|destination:/queue/$||",
		"SUBSCRIBE|id:1|destination:/amq/queue/$|x-max-length:1|receipt:s||", "<"),
	differs("changed arguments are refused on one connection too", "RECEIPT r", "precondition_failed", "1.2", "SEND|destination:/queue/$||",
		"SEND|destination:/queue/$|x-max-length:1|receipt:r||", "<"),
	differs("persistent in a SEND says nothing of the queue", "resource_locked", "MESSAGE", "1.2", "SEND|destination:/queue/$|persistent:false|receipt:r||", "<",
		"1.2", "SUBSCRIBE|id:1|destination:/queue/$||", "<"),
	differs("UNSUBSCRIBE requeues", `"new"`, "redelivered:true", "1.2", "SUBSCRIBE|id:1|destination:/queue/$|ack:client||", "SEND|destination:/queue/$||old", "<",
		"UNSUBSCRIBE|id:1|receipt:u||", "<", "SUBSCRIBE|id:2|destination:/queue/$||", "SEND|destination:/queue/$||new", "<"),
	differs("a cumulative ACK spares other subscriptions", `"new"`, "redelivered:true", "1.2",
		"SUBSCRIBE|id:1|destination:/queue/$|ack:client||", "SEND|destination:/queue/$||old", "<",
		"SUBSCRIBE|id:2|destination:/queue/$.2|ack:client||", "SEND|destination:/queue/$.2||", "<", "ACK|id:{ack}||", "DISCONNECT|receipt:d||", "<",
		"1.2", "SUBSCRIBE|id:1|destination:/queue/$||", "SEND|destination:/queue/$||new", "<"),
	differs("x-overflow is honoured", "RECEIPT r", "Message not confirmed", "1.2",
		"SEND|destination:/queue/$|x-max-length:0|x-overflow:reject-publish|receipt:r||", "<"),
	differs("a second BEGIN does not empty a transaction", "RECEIPT b", "Bad transaction", "1.2", "BEGIN|transaction:t||", "BEGIN|transaction:t|receipt:b||", "<"),
	differs("a refusal within a transaction ends the connection", "RECEIPT alive", "closed", "1.2", "BEGIN|transaction:t||", "SEND|transaction:t||", alive, "<", "<"),
	differs("a SEND that misses its deleted queue gets no receipt", "RECEIPT r", "not_found", "1.2",
		"SUBSCRIBE|id:1|destination:/topic/$|x-queue-name:$|durable:true|auto-delete:false|receipt:s||", "<", "1.2", "SEND|destination:/queue/$|receipt:1||", "<",
		"swap", "<", "UNSUBSCRIBE|id:1|x-queue-name:$|durable:true|receipt:u||", "<", "swap", "SEND|destination:/queue/$|receipt:r||", "<"),
}

// play returns what the server sends.
func (s script) play(t *testing.T, addr, name string) string {
	var c, other *client
	var last received
	var transcript []string
	for _, step := range s.steps {
		switch step {
		case "dial":
			c, other = dial(t, addr), c
		case "1.0", "1.1", "1.2":
			c, other = connect(t, addr, step), c
		case "swap":
			c, other = other, c
		case "<":
			r := c.read()
			if transcript = append(transcript, r.String()); r.command == "MESSAGE" {
				last = r
			}
		case "<<":
			first, second := c.read().String(), c.read().String()
			transcript = append(transcript, min(first, second), max(first, second))
		default:
			pairs := []string{"|", "\n", "$", name}
			for header, value := range last.headers {
				pairs = append(pairs, "{"+header+"}", value)
			}
			c.send(strings.NewReplacer(pairs...).Replace(step))
		}
	}
	return strings.Join(transcript, "\n")
}
