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
// Each connection also has a writer, for the responses that other goroutines complete. The reader writes its own
// responses if no earlier one is pending. So does a third goroutine, which resumes parked fetches.
//
// # Buffers
//
// A frame's buffer grows as its bytes arrive, and the connection reuses it for the next frame. A handler must copy the
// bytes that it keeps after it returns, and for Produce and Fetch the strings too. Response buffers are pooled, and
// belong to their call until they are written.
//
// # Limits
//
// Config has the limits. An oversized frame, an unknown API or a malformed body closes its connection with one log
// line, and affects no other connection. An unsupported version of ApiVersions gets the response of KIP-511.
package api
