// Package zksession is a broker's side of ZooKeeper: its session, its registration, its image of the cluster's
// metadata, and the I/O of its controller core (package controller).
//
// A [View] lasts as long as the broker, and owns the newest image and the current [Session]. A Session owns its client,
// the metadata reader and the [Controller].
//
// Each Session runs these goroutines, which end with it: the metadata reader; after Start, one that chooses which
// brokers to watch, one for each watched broker, the leader balancer and the keeper of znode ACLs; and one for each
// batch of znodes that the controller wants to read again.
package zksession
