// Package groupsim simulates a consumer group that moves between the classic protocol and that of KIP-848. The state
// machines of packages classicgroup and consumergroup run on a log whose writes fail and whose leader changes. Eager,
// cooperative and KIP-848 members consume, commit, replace one another, stall and die. The coordinator's wall clock
// steps.
//
// The tests check that a partition never has two consumers with live sessions, and that no such consumer gets a record
// whose offset was committed. Without faults no record is delivered twice. In the end every partition has a consumer,
// and a deleted group leaves nothing in the log. The package has only tests. A run uses one goroutine, and its seed
// determines it.
package groupsim
