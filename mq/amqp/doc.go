// Package amqp is a gateway that serves AMQP 0-9-1 from a cluster, for RabbitMQ 4's clients. It supports virtual hosts,
// the four standard exchange types, delayed exchanges, JMS selectors, exchange-to-exchange bindings,
// [Config.Definitions] with policies, publisher confirms, transactions, TTLs, dead letters, priorities, length limits
// and direct reply-to, and uses RabbitMQ's reply codes. All AMQP and STOMP gateways with the same [Config.Name] serve
// the same exchanges and queues, so a client may reconnect to any of them.
//
// An AMQP queue is a topic, which Kafka clients and [mq.Queue] can also read and write; [Gateway.Queue] returns its
// name. [The guide] has the guarantees, and the differences from RabbitMQ.
//
// # Connections
//
// A client must log in with PLAIN or AMQPLAIN within 10 s, using frames of at most 8 KiB. It may then choose a frame
// size from 4 KiB to 128 KiB. A message's properties must fit into one frame, and tables may be nested 32 levels deep.
// The gateway acknowledges connection.update-secret, but keeps using the password from the login. A channel's confirms
// and returns arrive before its channel.close-ok, and before the connection.close-ok.
//
// A client that does not read delays no other client, and is disconnected after a minute. A client that sends nothing
// is disconnected after two heartbeat intervals. A gateway that loses its ZooKeeper session closes its connections with
// 320, CONNECTION_FORCED.
//
// # Security
//
// Clients log in as the brokers' users, and those users' ACLs and quotas apply. If the brokers have no logins, the
// gateway accepts any user and password, and the mechanism ANONYMOUS as the user guest. Clients on other machines need
// TLS and brokers with logins, unless [Config.AllowInsecure] is set. Start checks that rule for its address, and the
// gateway checks it again for each connection.
//
// [The guide]: https://github.com/vivarium-go/vivarium/blob/main/mq/amqp/README.md
package amqp
