// Package mqsim simulates brokers that consist of the state machines of packages replicastate and controller. They run
// on a small model of ZooKeeper, whose watches are late or lost on reconnect, and whose writes may have an unknown
// outcome. Their disks lose what was not synced. The package has only tests. A run uses one goroutine, and its seed
// determines it.
//
// TestSim draws from all faults. The tests TestSimOf… aim a few faults at moves and at restored volumes, in histories
// that are much shorter.
package mqsim
