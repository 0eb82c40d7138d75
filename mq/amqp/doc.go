// Package amqp is a gateway that serves AMQP 0-9-1 from a cluster, for RabbitMQ 4's clients. It supports virtual hosts,
// the four standard exchange types, delayed exchanges, JMS selectors, exchange-to-exchange bindings,
// [Config.Definitions] with policies, publisher confirms, transactions, TTLs, dead letters, priorities, length limits
// and direct reply-to, and uses RabbitMQ's reply codes. All AMQP and STOMP gateways with the same [Config.Name] serve
// the same exchanges and queues, so a client may reconnect to any of them.
//
// An AMQP queue is a topic, which Kafka clients and [mq.Queue] can also read and write; [Gateway.Queue] returns its
// name. The exception is an exclusive queue, which exists only in the memory of its client's gateway. The manual's page
// on AMQP describes the records, the permissions, and the differences from RabbitMQ.
//
// # Guarantees
//
// These guarantees hold for durable queues, even if gateways, brokers or whole processes are killed:
//
//   - A confirm means that the message is on all in-sync replicas of every queue that it was routed to. A nack means
//     that the message may be missing.
//   - A message that is not acknowledged is redelivered. A message whose acknowledgement was in flight during a failure
//     may be redelivered too.
//   - A channel's confirms and returns arrive before its channel.close-ok, and before the connection.close-ok.
//   - A client that does not read its connection does not delay other clients.
//
// # Connections
//
// A client must log in with PLAIN or AMQPLAIN within 10 s, using frames of at most 8 KiB. The mechanism ANONYMOUS
// stands for the user guest, and is accepted only if the gateway accepts any password. After the login, the client may
// choose a frame size from 4 KiB to 128 KiB. A message's properties must fit into one frame, and tables may be nested
// 32 levels deep. The gateway acknowledges connection.update-secret, but keeps using the password from the login. It
// identifies itself as RabbitMQ 4.2.0, because clients choose their behaviour by the server's version.
//
// The gateway handles all methods of a connection in order, even across channels. When the cluster accepts no more
// messages, the gateway stops reading, and sends connection.blocked after a second. It disconnects a client that is
// silent for two heartbeat intervals, or that reads none of its output for a minute. A gateway that loses its ZooKeeper
// session closes its connections with the reply code 320, CONNECTION_FORCED.
//
// # Security
//
// Clients log in as the brokers' users, and those users' ACLs and quotas apply. If the brokers have no logins, the
// gateway accepts any user and password. Clients on other machines need TLS and brokers with logins, unless
// [Config.AllowInsecure] is set. Start checks that rule for the address that it listens on, and the gateway checks it
// again for each connection.
package amqp
