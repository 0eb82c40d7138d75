// Package zkclients runs ZooKeeper clients, ours and third parties', and the test suites of Apache ZooKeeper and
// Curator. A flow that passes on Apache's servers must pass on ours.
package zkclients
