// Setting sets a value in ZooKeeper, and follows its changes through outages and expired sessions.
//
//	ZK=mem: go run ./examples/setting
package main
