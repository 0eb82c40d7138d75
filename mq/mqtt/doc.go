// Package mqtt is an MQTT broker on top of a cluster: devices publish, and Kafka clients read. It speaks versions 3.1,
// 3.1.1 and 5. A [Gateway] keeps nothing of its own, so a client may reconnect to any gateway of the cluster.
//
// # Records
//
// A publication is a plain record of the topic that [Config.Routes] choose, by default mqtt.messages. Its key is the
// MQTT topic, and its value the payload. The headers are text, except for the correlation data:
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
// A user property is a header with its name. A name that begins with "mqtt." or "vivarium." gets the prefix
// "mqtt.user.".
//
// Subscribers also get the committed records that Kafka clients write to these topics. A record whose key is missing or
// is no valid topic name has the name of its Kafka topic as its MQTT topic. Without mqtt.qos it has QoS 2, and so comes
// with the QoS of the subscription. Its other headers become user properties, if they are text without control
// characters.
//
// Retained messages are in the compacted topic mqtt.retained. The gateway creates missing topics with the brokers'
// defaults. Create them first for more partitions or another retention.
//
// # Guarantees
//
// These hold when gateways, brokers and whole processes are killed, and clients reconnect to other gateways:
//
//   - QoS 1 and 2 are acknowledged when all in-sync replicas have the record.
//   - A publication of QoS 2 is written once, and a subscriber with QoS 2 gets it once.
//   - The messages of one client to one topic keep their order. A repeated message of QoS 1 may follow later ones.
//   - A will is written once. If its gateway dies, another sends it when the dead one's ZooKeeper session has expired.
//   - A slow subscriber goes on from the log at its own pace. Within Config.MemoryBytesMax it delays nobody.
//   - A session that outlasts its connection gets the messages of QoS 1 and 2 that it has missed.
//
// # Limits
//
// The topics' retention bounds how far a subscriber can be behind. Adding partitions breaks the order once. A retained
// message that is published during a SUBSCRIBE may arrive both as retained and as new.
//
// A gateway that starts waits 5 s for a partition without a leader, and then serves without it. Publications to that
// partition, and its messages, wait until it has one. So do the retained messages, if it is theirs. Meanwhile that
// gateway disconnects a client that asks for a shared subscription which no session has yet.
//
// If a client's connection or gateway fails during a write of QoS 2, a gateway asks the brokers for the outcome after
// 30 s. They know it for producer.id.expiration.ms, 7 days by default. If no gateway reaches them in that time, the
// publication may be doubled, or lost if a second such client has returned before.
//
// A gateway that was cut off or paused may write an unacknowledged publication after its client has gone on elsewhere.
// That replaces a newer retained message only if its write began before the fault, or within half a second of it.
//
// A shared subscription is an [mq.Queue], so it is granted QoS 1 at most, and keeps no order. Each gateway that has
// subscribers or knows stored sessions reads every record once: more gateways serve more subscribers, not more
// messages.
//
// Before version 5 a refusal has no code, so the gateway disconnects a client whose publication of QoS 1 or 2 it
// refuses. There is no enhanced authentication, and clients cannot publish under $SYS.
//
// # Security
//
// A client on another machine needs TLS and [Config.Authenticate], unless [Config.AllowInsecure] is set. Start checks
// that for its address, and the gateway checks it for each connection. The gateway has one login to the cluster for all
// clients, so their rights are a matter of [Config.Authorize]. With Authenticate a client id belongs to its user
// for as long as it is connected or has a session.
//
// # Znodes
//
// Sessions are znodes under /mqtt/sessions. Each connected client of any gateway has an ephemeral znode under
// /mqtt/clients, whose data is its [ClientInfo] as JSON. One with version 0 is no client, but a gateway that is sending
// a will or ending a session. [Config.Name] replaces "mqtt" in the names of znodes and topics.
package mqtt
