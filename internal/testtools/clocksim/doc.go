// Package clocksim gives each node of a simulation a real clock.Clock, and makes one node's machine wrong: from its
// start or by steps, forwards and backwards, for a moment or for long (R23).
//
// Replication counts ticks and never reads the wall clock, so a wrong clock can only harm decisions to delete by date.
// The nodes compare their clocks during the simulation's crashes and partitions. The package checks that no node would
// delete by a date in the future, and that a node which hears all others knows the true time.
package clocksim
