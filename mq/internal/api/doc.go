// Package api is a broker's network layer. It accepts connections, decodes requests, applies quotas and ACLs, and calls
// the interfaces of package backend. Each Kafka API has a file with its handler. A Server owns the connections, their
// fetch sessions, the quota buckets and the relay hubs.
//
// # Goroutines
//
// Each listener has a goroutine that accepts, and the server has a janitor that closes idle and stalled connections.
//
// Each connection has a reader, which reads one frame at a time, decodes it and calls its handler. A handler responds
// through its call, at once or later from any goroutine, and responses leave in request order. So a client may
// pipeline: an acks=all Produce waits for its followers while the next one is being appended. A fetch that waits for
// data is cut short when another request arrives, so that no request waits behind a long poll.
//
// Our client may put many share sessions on one connection. Order and cutting short then hold within each session, and
// the sessions do not wait for each other (shared.go).
//
// Each connection also has a writer, for the responses that other goroutines complete. The reader writes its own
// responses if no earlier one is pending. So does a third goroutine, which resumes parked fetches.
//
// # Buffers
//
// A frame's buffer grows as its bytes arrive, and the connection reuses it for the next frame. A handler must copy the
// bytes that it keeps after it returns, and for Produce and Fetch the strings too. Response buffers are pooled, and
// belong to their call until they are written. The read buffer has 4 KiB, and 64 KiB after a Produce longer than that.
//
// # Limits
//
// Config has the limits. An oversized frame, an unknown API or a malformed body closes its connection with one log
// line, and affects no other connection. An unsupported version of ApiVersions gets the response of KIP-511.
//
// # Fetches
//
// Waking a goroutine costs more than a small write, so a fetch waits without one. While the broker has just one small
// Produce, and no request follows it in the read buffer, that connection's reader responds to the followers, and the
// goroutine that moves the high watermark responds to the producer; the writer gets what the socket does not take at
// once. Up to 16 of a consumer's partitions stay watched between its fetches.
//
// A fetch session (KIP-227) lasts as long as its connection. A follower lists only the partitions whose position
// changed, and its idle ones cost nothing; a consumer's session only saves bytes. A follower that is outside the ISR
// but has everything has no reason to fetch again, so the leader repeats that fetch itself after 50 ms, by when a
// follower that is about to stop has withdrawn it.
//
// Long batches go to consumers by sendfile. A socket refers to the file's pages until the peer has them, so such a
// segment is neither recycled nor cut. A response that waits holds no file, or slow consumers could use up the
// descriptors: if its segment has gone meanwhile, the broker closes the connection.
package api
