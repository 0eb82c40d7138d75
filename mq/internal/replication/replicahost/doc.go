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
// A reassignment changes two znodes, the topic's assignment and the partition's state, and a broker may see one change
// before the other. So a leader's high watermark stands still while the ISR has a member that it does not know as
// assigned. And a broker that is no longer assigned closes its replica, and reads the assignment again before it
// deletes the files (delete.go). Any other deletion needs a tombstone, the znode that a deleted topic leaves (R12).
//
// # Trust in data
//
// A member of an ISR may be elected, so it must have every acknowledged record. A starting broker cannot be sure of
// that in two cases (R9):
//
//   - Its data directory is not the one that it had.
//   - The topic acknowledges records before they are synced ("relaxes flush"), and the machine has restarted without a
//     clean stop of the broker. A crash of the process alone loses nothing, since the page cache survives it.
//
// The broker then leaves the partition's ISR. If it is the only member, the partition instead stays offline until an
// unclean election accepts its data. A failed write or a failed directory is recorded in the partition's state znode,
// since the faulty disk might lose a note of its own failure.
//
// # Faults and periodic work
//
// Package health makes a broker with a bad disk, link or session give up its leadership. Package repair replaces
// damaged replicas. Package upkeep schedules checkpoints, retention and compaction. parts.go connects the three.
//
// offline.go records failed replicas in their partitions' states. reopen.go brings back a log whose write has failed,
// and outage.go a data directory that has gone offline. moves.go moves replicas between directories.
package replicahost
