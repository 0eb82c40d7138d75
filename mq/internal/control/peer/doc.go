// Package peer sends a broker's requests to other brokers. A [Dialer] connects and authenticates, a [Conn] exchanges
// requests and responses, and a [Sender] batches the requests of many goroutines on one connection for each broker.
//
// A Conn belongs to the goroutine that uses it. A Sender owns its queues and its connections, and runs one goroutine
// for each broker that it has sent to within the last minute. They end with the Sender's context.
//
// After an outage of the network, TCP may take long to retransmit, and a new connection is quicker. So [Conn.Guard]
// closes a connection that still awaits its response when a test dial shows that the network is back. A follower's
// fetch fails once its transfer has made no progress for the time Conn.Patience.
package peer
