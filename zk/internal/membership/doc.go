// Package membership describes the servers of an ensemble: their ids, addresses and votes.
//
// A Membership is what ZooKeeper calls the dynamic configuration. The package parses and prints it, applies
// reconfiguration requests to it, and finds it in log entries. A View holds the memberships that one running server
// knows.
package membership
