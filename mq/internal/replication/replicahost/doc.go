// Package replicahost runs a broker's replicas of partitions. It gives each its log (package partition) and its
// protocol core (package replicastate), and opens and closes them as the cluster's metadata says.
//
// A [Host] applies each image of the metadata to the replicas, and connects the parts that serve them. A [Replica] owns
// its log, its core and the requests that wait for them, and reaches the rest of the broker only through services.go.
// The lock order is a replica's log lock, then its mutex; the mutexes of the Host and its parts come last. No partition
// has a goroutine of its own, since there may be 10,000. [Host.Start] lists the lasting goroutines. There is also one
// fetcher for each leader and directory, and short goroutines apply a role or a state. All end with the Host's context.
//
// # The way of a produced batch
//
//  1. find.go finds the leading replica, or waits for one that is about to lead.
//  2. append.go inspects the batch, locks the log, and appends between the core's BeginAppend and EndAppend.
//  3. replicate.go fetches it on each follower: read.go serves the fetch, and follow.go appends and syncs.
//  4. acknowledge.go responds to the producer once the high watermark has passed the batch (R10).
//
// # Replication
//
// A fetcher sends one Fetch at a time for all its partitions. When another partition becomes ready while the leader
// holds the request, an empty second request ends the long poll. A second connection, or shorter polls, would cost
// more.
//
// During a reassignment, brokers see the new assignment and the new state one after the other. So a leader's high
// watermark stands still while the ISR has a member that it does not know as assigned, and a broker deletes a replica
// only after closing it and reading the assignment again (delete.go). That is the one deletion without a tombstone
// (R12).
//
// # Trust in data
//
// A starting broker leaves every ISR in which it is not alone if its data directory has changed, or if the topic
// relaxes flush and the machine has restarted without a clean end (R9). The page cache survives a process but not a
// machine; an unsynced record counts once the next process would find it (partition.SyncedEnd). If the broker is alone
// in the ISR, the partition stays offline until an unclean election accepts its data. A failed write, and a replica
// whose directory has failed, are recorded in the partition's state, since that disk may lose its own record.
//
// # Faults and periodic work
//
// Package health makes a broker with a bad disk, link or session give up its leadership. Package repair replaces
// damaged replicas. Package upkeep schedules checkpoints, retention and compaction. parts.go connects the three.
//
// offline.go records failed replicas in their partitions' states. reopen.go brings back a log whose write has failed,
// and outage.go a data directory that has gone offline. moves.go moves replicas between directories.
package replicahost
