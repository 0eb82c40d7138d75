// Package txn is Kafka's transaction coordinator as a pure state machine: the transactions of one partition of __transaction_state, a
// state machine of package coordinator.
//
// A transactional id stands for one producer at a time. Its state, as its record has it:
//
//	        add a partition            end                       markers written
//	Empty ───────────────► Ongoing ─────────► PrepareCommit ─────────────────────► CompleteCommit
//	                       ▲  │   └─────────► PrepareAbort  ─────────────────────► CompleteAbort
//	                       │  └── time is up, or a successor: PrepareAbort, with a higher epoch
//	                       └───── add a partition ◄── CompleteCommit, CompleteAbort
//
// Whether a transaction is committed is decided when the record that says PrepareCommit or PrepareAbort is replicated. Then the machine wants
// [Markers] written to each partition; the next coordinator wants them again, if need be.
//
// Producers of Kafka 4 get a new epoch with the end of each transaction (KIP-890): a request that arrives late belongs to an epoch that is
// over, and cannot touch the next transaction. Those before keep theirs until a successor or an error bumps it.
package txn
