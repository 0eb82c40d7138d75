// Package groupsim simulates a consumer group that moves between the classic protocol and that of KIP-848. The cores of
// packages classicgroup and consumergroup run on a log whose writes fail and whose leader changes. Eager, cooperative
// and KIP-848 members consume, commit, replace one another, stall and die. The coordinator's wall clock steps.
//
// A partition never has two consumers whose sessions last, and no such consumer gets a record whose offset was
// committed. Without faults no record is delivered twice at all. In the end every partition has a consumer, and a
// deleted group leaves nothing in the log. One goroutine, one seed; the tests hold everything.
package groupsim
