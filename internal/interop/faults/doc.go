// Package faults kills, restarts, partitions and upgrades our servers under load, and checks that nothing acknowledged
// is lost and that clients keep their sessions.
//
// TestUpgrade builds the released versions from the history of this repository, and replaces their processes by
// today's. With -short it takes only the first release.
package faults
