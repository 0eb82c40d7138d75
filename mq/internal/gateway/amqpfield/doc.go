// Package amqpfield holds the values that AMQP 0-9-1 attaches to messages and declarations: field tables, and the
// properties of class basic. It is pure.
//
// The type letters are RabbitMQ's, which all clients use, and not those of the specification's grammar. Integers are
// big-endian.
//
//	table  size(4) entry*        entry  size(1) name letter value
//	array  size(4) (letter value)*
//
// Decoding copies its input once, so no result refers to the caller's bytes. Nested tables and arrays are checked, and
// stay encoded until somebody asks for them. [SizeMax] and [DepthMax] bound the work and the memory.
package amqpfield
