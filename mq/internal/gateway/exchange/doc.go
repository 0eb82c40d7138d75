// Package exchange is the model of RabbitMQ that the gateways for AMQP and STOMP share: virtual hosts, exchanges,
// bindings, queues, consumers and transactions, without a wire format. It uses the clients of mq and zk. All
// gateways with one Config.Name on one cluster behave as one broker.
//
// A gateway has a [Broker]. [Broker.Login] returns a [Connection], which has [Channel] values, each with the [Handler]
// that takes its deliveries and confirms. Errors are of the type [Error], and carry a reply code.
//
// # Records
//
// A queue that is not exclusive is a topic, and a share group of the same name. The value of a record is the message's
// body. Its headers are:
//
//	amqp.exchange, amqp.routing-key   where the message was published
//	amqp.properties                   all properties, as a content header of AMQP encodes them
//	amqp.bcc                          one for each routing key of the header BCC
//	amqp.dead                         present if a gateway has written the header x-death
//	amqp.envelope                     only in the topic NAME--delayed: how to route the message, as JSON
//	amqp.content-type, amqp.content-encoding, amqp.correlation-id, amqp.reply-to, amqp.message-id, amqp.type, amqp.app-id
//	the message's own headers         as text, up to 16 KiB
//	vivarium.ttl.ms                   the time to live
//	vivarium.ttl.quiet                with it: expiry is routine, and no broker logs it
//
// A gateway reads the properties as text only from a record without amqp.properties, such as a Kafka client writes.
// Package topology has the znodes, and DESIGN.md the reasons.
package exchange
