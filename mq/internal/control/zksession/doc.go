// Package zksession is a broker's side of ZooKeeper: its session, its registration, its image of the cluster's
// metadata, and the I/O of its controller core (package controller).
//
// A [View] lasts as long as the broker, and owns the newest image and the current [Session]. A Session owns its client,
// the metadata reader and the [Controller].
//
// Each Session runs these goroutines, which end with it: the metadata reader; after Start, one that chooses which
// brokers to watch, one for each watched broker, the leader balancer and the keeper of znode ACLs; and one for each
// batch of znodes that the controller wants to read again.
//
// The incarnation is the data version of /brokers/incarnations/N, which each registration raises. Followers' fetches
// carry it, and an ISR grows only by a write that checks it. After each new connection the metadata is scanned in
// full, and the old image holds until the scan ends.
//
// Every broker runs the controller core on the znodes that it reads, and one of them acts. Its writes are multis, sent
// without waiting; after an unknown outcome it reads the znode again. The controller sends brokers no requests that
// could be lost.
//
// For fast failover, brokers keep idle connections to each other, and the core suspects a broker whose port refuses.
// Fetchers alone would miss a dead follower that leads nothing. The registration stays, so a wrong suspicion costs only
// a clean election.
//
// The core also writes the broker's health report ([Controller.Report]). It needs no disk, so a broker whose disk hangs
// can still say so.
package zksession
