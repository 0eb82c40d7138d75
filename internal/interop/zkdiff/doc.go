// Package zkdiff sends the same random sequences of requests to our servers and to Apache ZooKeeper, and compares every
// response and watch event.
package zkdiff
