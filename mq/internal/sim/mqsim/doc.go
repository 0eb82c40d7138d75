// Package mqsim simulates brokers that consist of the state machines of packages replicastate and controller. They run
// on a small model of ZooKeeper, whose watches are late or lost on reconnect, and whose writes may have an unknown
// outcome. Their disks lose what was not synced. The package has only tests. A run uses one goroutine, and its seed
// determines it.
package mqsim
