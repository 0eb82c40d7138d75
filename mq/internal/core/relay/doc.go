// Package relay passes messages between connected clients without storing them, as a pure state machine with its
// protocol. Package api runs one Hub for each topic whose partition 0 the broker leads; mq.Relay is the client.
//
// The protocol is one request that Kafka does not have. A Request carries a client's operations, and is also a long
// poll: its Response leaves when the Hub has operations for the client, when the next Request arrives, or after
// PollMillis. A client keeps at least one Request unanswered. Since the broker only ever answers, logins, ACLs and
// quotas work as for any other request.
//
//	request    topic (int16 length), operations
//	response   throttle time (int32), code, code for publishing, code for answering (int16 each), operations
//	operation  kind, id, peer, length of meta, length of body (unsigned varints), meta, body
//
// The body of a message is one record, encoded as in a record batch.
package relay
