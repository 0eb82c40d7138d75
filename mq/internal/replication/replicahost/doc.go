// Package replicahost runs a broker's replicas of partitions. It gives each its log (package partition) and its
// protocol core (package replicastate), and keeps them as the cluster's metadata has them.
//
// A [Host] owns the set of replicas; a [Replica] owns its log, its core and the requests that wait for them. The lock
// order is a replica's log lock, then its mutex; the Host's mutexes come last. There is no goroutine for each
// partition, which would mean 10,000 of them. [Host.Start] lists the Host's goroutines; besides, it runs one fetcher
// for each leader and directory, and short ones that apply a role or a state. All end with the Host's context.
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
// only after closing it and reading the assignment again (strays.go). That is the one deletion without a tombstone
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
// # The watchdog
//
// At each tick watchdog.go looks at the directories, the links to other brokers (links.go) and the session, and has the
// controller core report what is wrong (R18). While anything is wrong in the cluster, it visits all replicas twice a
// second (suspend.go). A disk that hangs holds log locks, and with them changes of role, so the visit takes none: it
// suspends a leader that has been replaced, which fails the requests that wait and closes its coordinators. A request
// that is inside a call of the disk cannot be reached, so the broker then closes its connections.
//
// The follower of an idle partition names it only once in its fetch session. After each visit the sessions repeat their
// open fetches, which tells a leader without a session that its followers are still there.
//
// # Damage
//
// A replica with damaged files is copied anew from the others (R19). Package replicastate has the steps in the
// partition's state.
//
//  1. damage.go takes the error from whoever met it, marks the log, and has the replica leave the ISR. scrub.go meets
//     the damage that no client does.
//  2. repair.go waits for the turn, sets the files aside, and opens an empty log that follows the leader.
//  3. remnant.go reads the old files: for batches that the leader cannot read, and for records that it lacks.
//  4. repair.go reads the new copy back, deletes the old files, and lets the replica join the ISR.
//
// Replacing only the damaged segment would copy less, but replicas roll and compact at different offsets, and a new
// copy needs nothing that an earlier release does not serve. reopen.go brings back a log whose write has failed, and
// return.go a data directory that has gone offline.
//
// # Periodic work
//
// Ticks, flush.ms, checkpoints and compaction each visit only the set of replicas that need them. Timers that run on an
// idle broker share their wake-ups (package beat). Every replica compacts its own log, one log after the other at half
// speed, and applies retention at each check and whenever it has grown by a segment. erase.go takes the records
// that have left a log out of its files and of the journal of packed partitions, at a bounded rate.
//
// # Moves between directories
//
// Segments, but not index files, are copied byte for byte, and the log changes place beneath its replica, whose core,
// coordinators and open transactions go on. A second replica that fetched from the first would lose the producers of
// deleted batches. logdir.Stage has the steps that make the change atomic.
package replicahost
