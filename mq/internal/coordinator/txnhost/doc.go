// Package txnhost runs a broker's transaction coordinator. It routes requests to the state machines of package txn, and
// writes the markers that they decide on.
//
// A transaction's outcome is decided when its record PrepareCommit or PrepareAbort is replicated in
// __transaction_state. Then markers.go writes a marker to every partition that took part, and the next coordinator
// does so again if needed.
//
//   - A partition lets a transaction begin only after the coordinator has confirmed it (confirm.go), and forgets
//     the confirmation at the marker, so a batch that arrives after the end opens nothing. It ignores a
//     coordinator older than the one that wrote the producer's last marker. Producers of Kafka 4 have an epoch for each
//     transaction, so a request of one cannot touch the next.
//   - A producer's next transaction, or a successor, waits at the coordinator for up to 0.5 s for the last markers.
//     Apache Kafka responds CONCURRENT_TRANSACTIONS at once, and clients then back off for 20 to 100 ms, which is
//     longer than the markers take.
//   - A log derives its open and aborted transactions from its batches. A read_committed consumer gets the records
//     below the last stable offset: the first record of a transaction that is open or whose marker is not replicated
//     yet. Aborted records come too, with a list by which clients skip them.
//   - Before a coordinator fences a producer or rejects its transaction, ZooKeeper confirms that the coordinator has
//     not been replaced.
//   - A new coordinator serves nothing until its whole log is replicated. The log may hold a decision that the next
//     leader lacks, and markers cannot be taken back.
//   - Records are Kafka's, plus the tagged field 10000: the producer's previous epoch, by which the next coordinator
//     recognizes a repeated InitProducerId.
//   - There is no coordinator until every live broker has registered the feature "transactions", since an earlier
//     release would show uncommitted records to read_committed consumers. If such a broker returns later, leaders
//     reject its fetches of logs with transactions.
package txnhost
