// Package txn is Kafka's transaction coordinator as a pure state machine (package coordinator) for one partition of
// __transaction_state.
//
// A transactional id stands for one producer at a time. Its state, as its record has it:
//
//	        add a partition            end                       markers written
//	Empty ───────────────► Ongoing ─────────► PrepareCommit ─────────────────────► CompleteCommit
//	                       ▲  │   └─────────► PrepareAbort  ─────────────────────► CompleteAbort
//	                       │  └── time is up, or a successor: PrepareAbort, with a higher epoch
//	                       └───── add a partition ◄── CompleteCommit, CompleteAbort
//
// The outcome is decided when the PrepareCommit or PrepareAbort record is replicated. The machine then requests
// [Markers] for each partition; if it fails over first, the next coordinator requests them again.
//
// Kafka 4 producers get a new epoch at the end of each transaction (KIP-890), so a late request cannot touch the next
// transaction. Older producers keep their epoch until a successor or an error bumps it.
package txn
