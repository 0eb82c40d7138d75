// Package space keeps a server's disk from filling up under it.
//
// # One server
//
// A [Keeper] sets disk space aside in the data directory. This reserve has two parts: the size of one snapshot, and the
// "base", which is a tenth of the volume but from 2 to 16 MiB. When the disk is full, whoever has filled it, the
// server's files get their space from the reserve. So the server can still log, restart and write a snapshot. On a
// nearly full disk the server also takes snapshots early, and purges the older snapshots and logs. So writes that do
// not grow the tree can go on for ever.
//
// # The ensemble
//
// A server's budget is how many more bytes it can store before only half of its base is left. Followers report their
// budgets in heartbeats. The leader's [Ledger] refuses a write with QuotaExceeded unless a quorum has the budget for
// it. So one full disk out of three stops nothing.
//
// Some writes may exceed the budget, so that a full ensemble can be emptied again ([NeedOf], [Need.Overdraft]).
// Deletions and sessions may do so without limit, since purging frees their log entries. The writes that Kafka's
// brokers need to delete a topic may use another quarter of the base.
//
// If purging is disabled, every log entry stays for good. Deletions and sessions then have a limit too, and a refused
// write gets no entry in the log.
package space
