// Package amqp is an AMQP 0-9-1 broker on top of a cluster, for the clients of RabbitMQ 4. It has virtual hosts, the
// four standard types of exchanges, delayed exchanges, the selectors of JMS, bindings between exchanges,
// [Config.Definitions] with policies, confirms, transactions, time to live, dead letters, priorities,
// length limits and direct reply-to, with RabbitMQ's reply codes. Gateways with one [Config.Name] serve the same
// exchanges and queues, to clients of STOMP too, so a client may reconnect to any of them.
//
// A queue is a topic that Kafka clients and [mq.Queue] can read and write: [Gateway.Queue] names it. Only an exclusive
// queue lives in the memory of its client's gateway. The manual's page on AMQP has the records, the rights, and the
// differences from RabbitMQ.
//
// # Guarantees
//
// These hold for durable queues when gateways, brokers and whole processes are killed:
//
//   - A confirm means that all in-sync replicas of each of the message's queues have it. A nack means that the message
//     may be missing.
//   - A message that is not acknowledged is delivered again. One whose acknowledgement was under way may be too.
//   - A channel's confirms and returns come before its channel.close-ok, and before the connection.close-ok.
//   - A client that does not read delays no other.
//
// # Connections
//
// A client logs in by PLAIN or AMQPLAIN, within 10 s and in frames of at most 8 KiB. ANONYMOUS, which stands for the
// user guest, passes only where any password does. The client may then choose frames of 4 KiB to 128 KiB. A message's
// properties must fit into one frame, and tables may be nested 32 deep. The gateway acknowledges
// connection.update-secret, and keeps the password of the login. It gives its product as RabbitMQ 4.2.0, since clients
// choose their behaviour by that.
//
// The gateway handles the methods of a connection in order, those of different channels too. When the cluster takes no
// more publications it stops reading, and sends connection.blocked after a second. It disconnects a client that is
// silent for two heartbeat intervals, or reads nothing of its output for a minute. A gateway that loses its ZooKeeper
// session closes its connections with the reply code 320, CONNECTION_FORCED.
//
// # Security
//
// Clients log in as the brokers' users, whose ACLs and quotas apply. If the brokers have no logins, any user and
// password pass. A client on another machine needs TLS and brokers with logins, unless [Config.AllowInsecure] is set.
// Start checks that for its address, and the gateway checks it for each connection.
package amqp
