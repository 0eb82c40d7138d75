// Package mqtt is a gateway that serves MQTT 3.1, 3.1.1 and 5 from a cluster, so that Kafka clients can read what
// devices publish. A [Gateway] keeps all durable state in the cluster, so a client may reconnect to any gateway of that
// cluster.
//
// # Records
//
// A published message becomes an ordinary record in the Kafka topic that [Config.Routes] selects, by default
// mqtt.messages. The record's key is the MQTT topic, and its value is the payload. Its headers are text, except for the
// correlation data:
//
//	mqtt.qos               0, 1 or 2
//	mqtt.client            the publisher's client id
//	mqtt.retain            1, if the retain flag was set
//	mqtt.expiry            the message expiry interval, in seconds from the record's timestamp
//	mqtt.clocks            with mqtt.expiry: the gateway's and the ensemble's Unix milliseconds, if they differ
//	mqtt.utf8              the payload format indicator, 0 or 1, if there was one
//	mqtt.content-type, mqtt.response-topic, mqtt.correlation-data
//	vivarium.subject       the MQTT topic with / and . exchanged, for the filters of queues; up to 1,024 bytes
//
// A user property becomes a header with the same name. If the name begins with "mqtt." or "vivarium.", the header gets
// the prefix "mqtt.user.".
//
// Subscribers also get the committed records that Kafka clients write to these topics. If a record's key is missing or
// is not a valid MQTT topic, the name of its Kafka topic is used as the MQTT topic. A record without the header
// mqtt.qos counts as QoS 2, and is therefore delivered with the subscription's QoS. The record's other headers become
// user properties, if they are text without control characters.
//
// Retained messages are stored in the compacted topic mqtt.retained. The gateway creates missing topics with the
// brokers' defaults. If you need more partitions or a retention, create the topics yourself first.
//
// # Guarantees
//
// These guarantees hold even if gateways, brokers or whole processes are killed, and clients reconnect to other
// gateways:
//
//   - Messages with QoS 1 or 2 are acknowledged when all in-sync replicas have the record.
//   - A message with QoS 2 is written exactly once, and a subscriber with QoS 2 gets it exactly once.
//   - One client's messages to one MQTT topic keep their order. A duplicate of a QoS 1 message may arrive after later
//     messages.
//   - A will is written exactly once. If the client's gateway dies, another gateway sends the will when the dead
//     gateway's ZooKeeper session has expired.
//   - A slow subscriber is served from the log at its own pace. It does not delay other clients as long as the gateway
//     stays within Config.MemoryBytesMax.
//   - When a client resumes a persistent session, it gets the messages with QoS 1 and 2 that it has missed.
//
// # Limits
//
// A retention of the topics limits how far a subscriber can fall behind. When you add partitions, messages from before
// and after the change may be reordered. A retained message that is published during a SUBSCRIBE may arrive twice: once
// as retained, and once as new.
//
// A starting gateway waits 5 s for a partition without a leader, and then serves without that partition. Publishing to
// the partition, and delivery from it, wait until it has a leader. If the partition holds the retained messages, they
// wait too. In the meantime, the gateway disconnects a client that asks for a shared subscription that does not exist
// yet.
//
// If a client's connection or gateway fails while a QoS 2 message is being written, a gateway asks the brokers for the
// outcome after 30 s. The brokers remember the outcome for producer.id.expiration.ms, which is 7 days by default. If no
// gateway reaches the brokers within that time, the message may be duplicated. It may instead be lost, if another
// client in the same situation has reconnected first.
//
// A gateway that was cut off or paused may write an unacknowledged message after its client has moved to another
// gateway. Such a late write replaces a newer retained message only if the write began before the fault, or within half
// a second of it.
//
// A shared subscription is an [mq.Queue], so it is granted at most QoS 1, and does not preserve order. Each gateway
// that has subscribers or knows of stored sessions reads every record once. Adding gateways therefore lets you serve
// more subscribers, but does not raise the maximum rate of messages.
//
// Before MQTT 5, the protocol has no error code for a refused message, so the gateway refuses a message with QoS 1 or 2
// by disconnecting the client. Enhanced authentication is not supported, and clients cannot publish under $SYS.
//
// # Security
//
// Clients on other machines need TLS and [Config.Authenticate], unless [Config.AllowInsecure] is set. Start checks that
// rule for the address that it listens on, and the gateway checks it again for each connection. The gateway uses one
// Kafka login for all its clients, so only [Config.Authorize] limits what a client may do. With Authenticate, a client
// id is reserved for its user while the client is connected or has a session.
//
// # Znodes
//
// Sessions are znodes under /mqtt/sessions. Each connected client of any gateway has an ephemeral znode under
// /mqtt/clients, whose data is the client's [ClientInfo] as JSON. If that data has the protocol version 0, the znode
// does not belong to a client, but to a gateway that is sending a will or deleting a session. [Config.Name] replaces
// "mqtt" in the names of znodes and topics.
package mqtt
