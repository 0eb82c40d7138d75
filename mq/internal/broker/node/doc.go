// Package node implements mq.Node: a ZooKeeper server and a broker in one process, which joins, grows and leaves a
// cluster of such nodes without an operator.
//
// A Node's broker reaches its own server in memory. The node reconfigures the ensemble as a super user whose random
// password only that server knows. A new node adds itself as an observer, since a second voter would make both
// indispensable. The controller's node gives out votes, then replicas, and then writes the number of nodes to
// /cluster/nodes. That number tells which partitions were on every node, and keeps later topics with few replicas as
// they are. remove.go has the removal of a node.
//
// The server takes a new identity when a majority starts at new addresses (zk.Config.Relocate). The broker then starts
// only when the registrations from before have ended, so a copy never dials its original's brokers.
package node
