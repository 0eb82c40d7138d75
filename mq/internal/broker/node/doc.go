// Package node implements mq.Node: a ZooKeeper server and a broker in one process, which joins, grows and leaves a
// cluster of such nodes without an operator.
//
// The broker reaches its own server in memory. The node reconfigures the ensemble as a super user, whose random
// password only that server knows. A new node adds itself as an observer. The node whose broker is the controller then
// gives the new node a vote and replicas.
//
// DESIGN.md has the invariants, and names the file of each step.
package node
