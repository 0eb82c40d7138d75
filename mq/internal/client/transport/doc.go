// Package transport connects package mq's client to any Kafka cluster. It dials brokers, negotiates versions, logs in,
// pipelines requests and keeps the cluster's metadata fresh. It knows nothing of records, groups or transactions, and
// it retries nothing but its own metadata refresh.
//
// [Open] returns its two halves:
//
//   - A [Pool] owns the connections: one [Conn] for each broker address and connection [Class]. Share
//     sessions get a [Link], many of which use one connection if the broker allows it.
//   - A [Cluster] owns the metadata, which it publishes as an immutable [View], and routes requests by broker id.
//
// # Goroutines
//
// [Pool.Close] ends and waits for all of them.
//
//   - Pool.watch fails connections whose broker does not respond in time, and pings on shared ones.
//   - Pool.probe runs while a connection is silent. It finds out whether the broker is slow, gone or unreachable.
//   - Pool.connect makes one attempt to dial, negotiate and log in.
//   - Cluster.run refreshes the metadata and tells the users of the topics.
//   - Cluster.RequestAny, Cluster.RequestOther, Cluster.pollBrokers and Cluster.searchFormerBrokers start one for each
//     broker that they ask.
//   - Cluster.crossCheck starts one that compares the metadata's digest with another broker's.
//   - Conn.read lives as long as its connection, and calls the callbacks of responses.
//   - Conn.flush runs while a connection has something to write, and Conn.reauthenticate while it logs in again.
//
// No mutex is held across I/O or a callback. Pool.mu may be held while Conn.mu is taken.
package transport
