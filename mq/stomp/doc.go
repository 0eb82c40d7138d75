// Package stomp is a gateway that serves STOMP 1.0, 1.1 and 1.2 from a cluster, in the same way as RabbitMQ's STOMP
// plugin. It shares its exchanges and queues with the AMQP gateways that have the same [Config.Name]. A client may
// reconnect to any [Gateway] of the cluster.
//
// # Destinations
//
//	/queue/NAME          a durable queue, which the first SEND or SUBSCRIBE declares; so is a NAME with no leading slash
//	/amq/queue/NAME      a queue that another client declares; a SEND to a missing queue ends the connection
//	/topic/KEY           the exchange amq.topic; in a SUBSCRIBE, * stands for one word of a key and # for any number
//	/exchange/NAME[/KEY] any exchange
//	/temp-queue/NAME     only in reply-to: a queue of this connection, whose messages come without a SUBSCRIBE
//	/reply-queue/NAME    the reply-to that the receiver of such a request sees
//
// Write a slash within a name as %2F. The header "host" of CONNECT selects the virtual host, by default "/". An IP
// address or "localhost" also selects "/", unless a virtual host has that name.
//
// A subscription to /topic or /exchange gets its own exclusive queue. That queue exists only in the gateway's memory,
// is deleted with the subscription, and is full when the connection has used its share of [Config.MemoryBytesMax]. For
// a durable subscription, set "durable:true" and "auto-delete:false", and for /exchange also "exclusive:false". The
// queue is then replicated, and keeps messages for the next subscription with the same destination and id. An
// UNSUBSCRIBE from a /topic with "durable:true" deletes the queue. Subscriptions with the same x-queue-name share one
// queue.
//
// # Headers
//
// A frame that declares a queue may have the headers durable, exclusive and auto-delete. It may also have the following
// arguments, which the gateway honours or refuses as in AMQP: x-message-ttl, x-expires, x-max-length,
// x-max-length-bytes, x-overflow, x-max-priority, x-dead-letter-exchange, x-dead-letter-routing-key,
// x-dead-letter-strategy, x-delivery-limit, x-single-active-consumer and x-queue-type. Every connection must give the
// same headers in its first frame for a /queue destination; /amq/queue needs none. A SUBSCRIBE may also have
// prefetch-count, x-priority and x-consumer-timeout. Selectors, x-message-deduplication and the headers for streams are
// refused.
//
// The following message headers map to AMQP properties: content-type, content-encoding, persistent, priority,
// correlation-id, reply-to, expiration, amqp-message-id, timestamp, type, user-id and app-id. All other headers become
// strings in the AMQP message's header table. In a MESSAGE frame, the table's numbers are written in decimal, and its
// arrays and nested tables as JSON. A header that contains a NUL is omitted, because STOMP cannot carry it. STOMP 1.0
// has no escapes, so its clients get a line feed in a header as \n.
//
// # Guarantees
//
//   - The receipt of a SEND means that the message is in all its queues, and on all in-sync replicas of the queues that
//     are not exclusive. The header "persistent" makes no difference. If a full queue refuses the message, or the
//     brokers may not have stored it, the client gets the ERROR "Message not confirmed" instead, even if it has not
//     asked for a receipt.
//   - Receipts arrive in the order of their frames, and after the outcomes of all earlier SEND frames. The receipt of
//     an ACK or a DISCONNECT arrives when the brokers have saved all acknowledgements so far, or have lost the
//     messages' locks, as in a leader change. In the second case, the messages are redelivered.
//   - With "ack:client" or "ack:client-individual", a message stays in its queue until its ACK. A NACK requeues the
//     message, and so does the end of its subscription, connection or gateway. A NACK with "requeue:false" drops or
//     dead-letters the message. With "ack:client", an ACK or a NACK also covers the earlier messages of the same
//     subscription, but not of other subscriptions.
//   - With "ack:auto", the default, a message that is in flight when the connection closes is lost.
//   - A COMMIT first publishes the transaction's messages, and then applies its acknowledgements. A failed COMMIT may
//     have published some of the messages, but has never applied an acknowledgement without all of them. The receipt of
//     a SEND in a transaction arrives after the COMMIT.
//
// # Errors
//
// An ERROR frame has RabbitMQ's summary in the header "message", and details in its body. As in RabbitMQ, the
// connection stays open after a frame that had no effect, such as one with an unknown destination, after "Message not
// confirmed", and after "Server cancelled subscription". The gateway closes the connection after a malformed frame, an
// error within a transaction, a SEND to a /queue that has been deleted since the connection declared it, and any error
// that would close an AMQP channel. For an AMQP error, the summary is the name of the reply code, such as "not_found".
//
// # Limits
//
// A frame has up to 256 headers with 64 KiB in total, and a body of up to [Config.MessageBytesMax]. A name, a key and a
// property have at most 255 bytes each, and an id 1,024. A connection has up to 2,047 subscriptions, and 1,000 open
// transactions with 100,000 acknowledgements. The heartbeat interval is at least a second, and the gateway disconnects
// a client that is silent for two intervals plus a second. It also disconnects a client that reads less than 64 KiB of
// its pending frames in a minute, so a slow consumer should set a prefetch-count.
//
// # Security
//
// Clients log in as the brokers' users, and those users' ACLs and quotas apply. A CONNECT without a login counts as the
// user guest with the passcode guest. If the brokers have no logins, the gateway accepts any login. Clients on other
// machines need TLS and brokers with logins, unless [Config.AllowInsecure] is set.
package stomp
