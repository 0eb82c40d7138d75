// Package broker implements mq.Broker, mq.Cluster and mq.Node. It starts, wires and stops a broker's parts, each a
// package of its own:
//
//	api         connections and requests, which reach the others through the interfaces of package backend
//	admin       requests that change the cluster
//	replicahost the replicas of partitions
//	zksession   the ZooKeeper session, the metadata and the controller
//	logdir      the data directories
//	peer        connections to other brokers
//	brokercfg   the configuration
//
// A Broker owns those parts, its listeners, and the coordinators of groups, transactions and queues. Its goroutines are
// the session loop, one for each transaction whose markers are being written, and one for each deleted topic whose
// offsets are being removed.
//
// # Start
//
// A broker locks and identifies its directories, connects to ZooKeeper, checks /cluster/id (R12) and reads the
// metadata. It raises its incarnation, so that no leader counts on the former registration, leaves the ISRs for which
// its data cannot be trusted (R9), opens the replicas, records the machine's boot, and registers (join.go).
//
// # Transactions
//
// A transaction's outcome is decided when its record PrepareCommit or PrepareAbort is replicated in
// __transaction_state. Then txn_markers.go writes a marker to every partition that took part, and the next coordinator
// does so again if needed. Package txn has the state machine.
//
//   - A partition lets a transaction begin only after the coordinator has confirmed it (txn_confirm.go), and forgets
//     the confirmation at the marker, so a batch that arrives after the end opens nothing (K18). It ignores a
//     coordinator older than the one that wrote the producer's last marker. Producers of Kafka 4 have an epoch for each
//     transaction, so a request of one cannot touch the next (K19).
//   - A producer's next transaction, or a successor, waits at the coordinator for up to 0.5 s for the last markers.
//     Apache Kafka responds CONCURRENT_TRANSACTIONS at once, and clients then back off for 20 to 100 ms, which is
//     longer than the markers take.
//   - A log derives its open and aborted transactions from its batches. A read_committed consumer gets the records
//     below the last stable offset: the first record of a transaction that is open or whose marker is not replicated
//     yet (K20). Aborted records come too, with a list by which clients skip them.
//   - Before a coordinator fences a producer or rejects its transaction, ZooKeeper confirms that the coordinator has
//     not been replaced.
//   - A new coordinator serves nothing until its whole log is replicated. The log may hold a decision that the next
//     leader lacks, and markers cannot be taken back.
//   - Records are Kafka's, plus the tagged field 10000: the producer's last epoch, by which the next coordinator
//     recognizes a repeated InitProducerId.
//   - There is no coordinator until every live broker has registered the feature "transactions", since an earlier
//     release would show uncommitted records to read_committed consumers. If such a broker returns later, leaders
//     reject its fetches of logs with transactions.
//
// # Clusters and nodes
//
// When a Cluster kills a broker in memory, it breaks the connections first and then takes a crash clone of the disk, so
// the clone lacks nothing that was acknowledged.
//
// A Node's broker reaches its own server in memory. The node reconfigures the ensemble as a super user whose random
// password only that server knows. A new node adds itself as an observer, since a second voter would make both
// indispensable. The controller's node gives out votes, then replicas, and then writes the number of nodes to
// /cluster/nodes. That number tells which partitions were on every node, and keeps later topics with few replicas as
// they are. node_remove.go has the way back.
//
// The server takes a new identity when a majority starts at new addresses (zk.Config.Relocate). The broker then starts
// only when the registrations from before have ended, so a copy never dials its original's brokers.
//
// # Backups
//
// backup.go is a broker's part in the steps of package backupwire, for one connection. backup_znodes.go reads the
// znodes, from the server in this process or through package zkmirror.
//
// # Metrics
//
// Counters belong to replicas and are summed when they are read. For the cluster's series, a broker queries all brokers
// during the scrape, as a client would. Nothing runs between scrapes.
package broker
