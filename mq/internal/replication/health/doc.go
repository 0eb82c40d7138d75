// Package health finds out whether a broker can serve, by watching its disks, its links to other brokers and its
// ZooKeeper session.
//
// A broker can stay registered although its disk hangs or no follower reaches it. Its partitions would then be
// unavailable while healthy replicas stand by. So leadership follows the ability to serve (R18). At each tick the
// [Watchdog] takes these steps:
//
//  1. It checks the data directories (disks.go), the links (links.go) and the session (session.go).
//  2. While anything is wrong in the cluster, it visits all replicas twice a second (visit.go). A leader that may have
//     been replaced is suspended, which fails the requests that wait for it and closes its coordinators.
//  3. It passes its findings to the controller core, which publishes them. Every broker derives the same diagnosis from
//     all reports, and the controller moves leadership away from sick brokers.
//
// Invariant: the watchdog never waits for a disk, the network or a log's lock, since any of them may be what hangs. It
// counts ticks instead of reading a clock, so a pause of the whole process does not look like a fault.
package health
