// Package upkeep schedules the periodic work on a broker's logs: flushes, checkpoints, retention, compaction,
// thinning, the expiry of producers, and the erasure of deleted records. Package partition does that work on each log.
// Package upkeep also warns of disks that fill up, and of records that are set aside.
//
// A broker may have 10,000 idle replicas, so each frequent task visits only a set of the replicas that need it. Timers
// that run on an idle broker share their wake-ups (package beat). Compaction, thinning and erasure each handle one log
// at a time, and pause for half of the time.
package upkeep
