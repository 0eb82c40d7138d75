// Package clocksim gives each node of a simulation a real clock.Clock, and makes one node's machine wrong: from its
// start or by steps, forwards and backwards, for a moment or for long (R23).
//
// The cores of replication count ticks and never see a date. What a wrong clock can harm is the date by which their
// shell deletes. So the nodes compare their clocks through the simulation's crashes and partitions, and the package
// checks that no node would delete by a date in the future, and that a node which hears all others knows the true time.
package clocksim
