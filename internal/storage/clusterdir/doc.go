// Package clusterdir tells how many brokers and ZooKeeper servers the data directory of a cluster in one process holds.
package clusterdir
