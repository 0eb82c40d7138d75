// Package mqtt is a gateway that serves MQTT 3.1, 3.1.1 and 5 from a cluster, so that Kafka clients can read what
// devices publish. A [Gateway] keeps all durable state in the cluster, so a client may reconnect to any gateway of that
// cluster. [The guide] has the guarantees, and the differences from Mosquitto.
//
// # Records
//
// A published message becomes a record in the Kafka topic that [Config.Routes] selects, by default mqtt.messages. The
// record's key is the MQTT topic, and its value is the payload. Its headers are text, except for the correlation data:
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
// Subscribers also get the committed records that Kafka clients write to these topics. If a record's key is not a valid
// MQTT topic, the name of its Kafka topic is used. A record without mqtt.qos is delivered with the subscription's QoS.
// Its other headers become user properties, if they are text without control characters.
//
// # Limits
//
// Adding partitions may reorder the messages from before and after the change. A retained message that is published
// during a SUBSCRIBE may arrive twice: once as retained, and once as new. Before MQTT 5 the protocol has no error code
// for a refused message, so the gateway refuses one with QoS 1 or 2 by disconnecting the client. Clients cannot publish
// under $SYS.
//
// # Security
//
// Clients on other machines need TLS and [Config.Authenticate], unless [Config.AllowInsecure] is set. Start checks that
// rule for its address, and the gateway checks it again for each connection. The gateway uses one Kafka login for all
// its clients, so only [Config.Authorize] limits what a client may do. With Authenticate, a client id is reserved for
// its user while the client is connected or has a session.
//
// # Znodes
//
// Sessions are znodes under /mqtt/sessions. Each connected client of any gateway has an ephemeral znode under
// /mqtt/clients, whose data is the client's [ClientInfo] as JSON. If that data has the protocol version 0, the znode
// does not belong to a client, but to a gateway that is sending a will or deleting a session. [Config.Name] replaces
// "mqtt" in the names of znodes and topics.
//
// [The guide]: https://github.com/vivarium-go/vivarium/blob/main/mq/mqtt/README.md
package mqtt
