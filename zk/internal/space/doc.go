// Package space keeps a server's disk from filling up under it.
//
// A [Keeper] holds a reserve in the data directory: a base of a tenth of the volume, from 2 to 16 MiB, plus the size of
// a snapshot. The server's files draw on it when the disk is full, whoever has filled it. So the server can still log,
// restart and write a snapshot. On a disk that is nearly full it takes snapshots early and removes all that is older,
// so writes that do not grow the tree go on for ever.
//
// A server's budget is how many more bytes it can take while half of the base stays in hand. Followers send theirs in
// their heartbeats. The leader's [Ledger] refuses a write that a quorum has no budget for, with QuotaExceeded. So one
// full disk stops nothing, and a full ensemble serves reads, deletions and sessions. What Kafka's brokers need to
// delete a topic may use half of the rest, see [NeedOf]. A server that purges nothing never gets its log back. So its
// refusals take no entries, and it also limits the entries that store no data, see [Need.Overdraft].
package space
