// Package stomp is a STOMP broker on top of a cluster. It speaks versions 1.0, 1.1 and 1.2 as RabbitMQ's plugin does,
// and has the exchanges and queues of the gateway for AMQP with the same [Config.Name]. A client may reconnect to any
// [Gateway] of the cluster.
//
// # Destinations
//
//	/queue/NAME          a durable queue, which the first SEND or SUBSCRIBE declares; so is a NAME with no leading slash
//	/amq/queue/NAME      a queue that somebody else declares; a SEND to a missing one is dropped
//	/topic/KEY           the exchange amq.topic; in a SUBSCRIBE, * stands for one word of a key and # for any number
//	/exchange/NAME[/KEY] any exchange
//	/temp-queue/NAME     only in reply-to: a queue of this connection, whose messages come without a SUBSCRIBE
//	/reply-queue/NAME    the reply-to that the receiver of such a request sees
//
// A slash within a name is written %2F. The header "host" of CONNECT is the virtual host, by default "/". An IP address
// or "localhost" means "/" too, unless a virtual host has that name.
//
// A subscription to /topic or /exchange has a queue of its own, which is exclusive: it is in the gateway's memory, ends
// with the subscription, and is full at the connection's part of [Config.MemoryBytesMax]. With "durable:true" and
// "auto-delete:false", and for /exchange also "exclusive:false", the queue is replicated and keeps messages for the
// next subscription with that destination and id. An UNSUBSCRIBE from a /topic with "durable:true" deletes it.
// Subscriptions with one x-queue-name share their queue.
//
// # Headers
//
// A frame that declares a queue may have durable, exclusive and auto-delete, and these arguments, which are honoured or
// refused as in AMQP: x-message-ttl, x-expires, x-max-length, x-max-length-bytes, x-overflow, x-max-priority,
// x-dead-letter-exchange, x-dead-letter-routing-key, x-dead-letter-strategy, x-delivery-limit, x-single-active-consumer
// and x-queue-type. Each connection that uses a /queue must describe it in the same way in its first frame; /amq/queue
// needs no description. A SUBSCRIBE may also have prefetch-count, x-priority and x-consumer-timeout. Selectors,
// x-message-deduplication and the headers of streams are refused.
//
// These headers of a message are AMQP's properties: content-type, content-encoding, persistent, priority,
// correlation-id, reply-to, expiration, amqp-message-id, timestamp, type, user-id and app-id. The others are the
// strings of its table. A MESSAGE has the numbers of a table in decimal, and arrays and tables as JSON. It lacks a
// header with a NUL, which STOMP cannot carry. Version 1.0 has no escapes, and gets a line feed in a header as \n.
//
// # Guarantees
//
//   - The receipt of a SEND means that its queues have the message, on all in-sync replicas if they are not exclusive.
//     The header "persistent" changes nothing. A SEND that a full queue refuses, or that the brokers may not have
//     stored, gets the ERROR "Message not confirmed" instead, also if it has asked for no receipt.
//   - Receipts come in the order of their frames, and after the outcomes of all earlier SEND frames. The receipt of an
//     ACK or a DISCONNECT comes when the brokers have saved the acknowledgements so far, or have lost their locks, as
//     with a change of leader. Those messages then come again.
//   - With "ack:client" or "ack:client-individual" a message stays in its queue until its ACK. A NACK requeues it, and
//     so does the end of its subscription, connection or gateway. A NACK with "requeue:false" drops or dead-letters it.
//     In the mode "client" both cover the earlier messages of that subscription, and of no other.
//   - With "ack:auto", the default, a message that is on its way when the connection ends is lost.
//   - A COMMIT publishes, and then acknowledges. One that fails may leave some of its messages, but never an
//     acknowledgement without them. The receipt of a SEND in a transaction comes after the COMMIT.
//
// # Errors
//
// An ERROR has RabbitMQ's summary in the header "message", and details in its body. As in RabbitMQ, the connection goes
// on after a frame that had no effect, such as one with an unknown destination, after "Message not confirmed", and
// after "Server cancelled subscription". It ends after a malformed frame, a refusal within a transaction, a SEND to a
// /queue that was deleted since the connection declared it, and whatever would close a channel of AMQP. The summary is
// then the name of the reply code, such as "not_found".
//
// # Limits
//
// A frame has up to 256 headers in 64 KiB, and a body of [Config.MessageBytesMax]. A name, a key and a property have
// 255 bytes, and an id has 1,024. A connection has up to 2,047 subscriptions, and 1,000 open transactions with 100,000
// acknowledgements. Heartbeats are at least a second apart, and a client is disconnected after a silence of two
// intervals and a second. So is one that reads less than 64 KiB of its waiting frames in a minute: a slow consumer
// needs a prefetch-count.
//
// # Security
//
// Clients log in as the brokers' users, whose ACLs and quotas apply. A CONNECT without a login is guest's, with the
// passcode guest. Where the brokers have no logins, any passes. A client on another machine needs TLS and brokers with
// logins, unless [Config.AllowInsecure] is set.
package stomp
