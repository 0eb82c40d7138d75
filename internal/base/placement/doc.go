// Package placement chooses the brokers for a partition's replicas. [RoundRobin] lays out new partitions as Apache
// Kafka does, [LeastLoaded] adds a replica to a partition that exists, and [Spread] rebalances. The package is pure: it
// has no state and starts no goroutine.
package placement
