// Package address parses the addresses of mq.Open and zk.Open, and finds this machine among a node's hosts.
//
// A mistyped address can have its password anywhere. So errors say which part is wrong, and quote only text that cannot
// be a password.
package address
