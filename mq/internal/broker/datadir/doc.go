// Package datadir knows the layout of the data directory of a cluster or a node: a subdirectory zk-ID for each
// ZooKeeper server, and mq-ID for each broker. Package logdir knows what a broker keeps in its subdirectory.
package datadir
