// Package frame encodes and decodes the frames and methods of AMQP 0-9-1, for servers and for clients. It has
// RabbitMQ's extensions: confirms, basic.nack, bindings between exchanges, connection.blocked and update-secret.
// It is pure.
//
//	frame           type(1) channel(2) size(4) payload 0xCE
//	method          class(2) method(2) arguments
//	content header  class(2) weight(2) body-size(8) properties
//
// Integers are big-endian, and consecutive bits share an octet, from its lowest bit. Field tables and the properties of
// a message stay encoded here: mq/internal/gateway/amqpfield decodes them.
//
// A [Reader] checks a frame's size before it allocates, and nothing that it decodes is larger than the frame.
package frame
