// Package peer sends a broker's requests to other brokers. A [Dialer] connects and authenticates, a [Conn] exchanges
// requests and responses, and a [Sender] batches the requests of many goroutines on one connection for each broker.
//
// A Conn belongs to the goroutine that uses it. A Sender owns its queues and its connections, and runs one goroutine
// for each broker that it has sent to within the last minute. They end with the Sender's context.
//
// No request waits for TCP's retransmission after an outage: see [Conn.Guard], and Conn.Patience for fetches.
package peer
