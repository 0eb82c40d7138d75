// Package space keeps a server's disk from filling up under it.
//
// A [Keeper] holds a reserve in the data directory: a base of a tenth of the volume, from 2 to 16 MiB, plus the size of
// a snapshot. The server's files draw on it when the disk is full, whoever has filled it. So the server can still log,
// restart and write a snapshot. On a disk that is nearly full it takes snapshots early and removes all that is older,
// so writes that do not grow the tree go on for ever.
//
// A server's budget is how many more bytes it can store while keeping half of the base. Followers report their budgets
// in heartbeats. The leader's [Ledger] refuses a write with QuotaExceeded unless a quorum has the budget for it. So one
// full disk stops nothing, and a full ensemble still serves reads, deletions and sessions. The writes that Kafka's
// brokers need to delete a topic may use another quarter of the base; see [NeedOf].
//
// A server with purging disabled never frees its log. It therefore refuses writes without logging the refusal, and also
// limits the entries that store no data; see [Need.Overdraft].
package space
