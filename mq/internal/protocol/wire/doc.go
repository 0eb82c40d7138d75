// Package wire decodes what arrives from outside in the Kafka protocol: requests, responses, the consumer protocol and
// the records of __consumer_offsets.
//
// The decoding itself is done by kmsg, which trusts counts: it loops as often as a count of tagged fields says, up to
// four billion times, and allocates arrays of as many elements as there are bytes left, each up to 200 bytes large. So
// [Decode] walks the bytes first, by a table of layouts and without allocating, and lets kmsg see only messages that
// are complete and decode to a bounded number of bytes. The rest of mq calls Decode, never a ReadFrom of kmsg.
// [FastDecoder] is a shortcut for the few messages that make up most traffic.
//
// Decode refuses what Apache Kafka refuses: a null in a field that is not nullable, a string of more than 32767 bytes,
// and an array or tagged field that is longer than the remaining bytes. Like Kafka, it accepts trailing bytes and
// unknown tagged fields.
//
// kmsg encodes a message as nil if a string is too long. Strings that were decoded fit. Code that encodes any other
// calls [AppendResponse], or checks for nil and returns [EncodeError].
package wire
