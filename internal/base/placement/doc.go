// Package placement chooses the brokers for a partition's replicas. [RoundRobin] lays out new partitions as Apache
// Kafka does, [Plan] adds and replaces replicas when brokers come and go, and [Spread] rebalances. The package is pure:
// it has no state and starts no goroutine.
package placement
