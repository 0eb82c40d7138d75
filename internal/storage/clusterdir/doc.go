// Package clusterdir knows what the data directory of a cluster in one process, or of a node, holds:
//
//	mq-ID/    a broker's files
//	zk-ID/    a ZooKeeper server's files
//	members   the names of those directories, if they are a whole cluster
//
// Brokers and servers are the directory's "members". In the "split layout", which an earlier release of "vivarium up"
// wrote, the members lie one level down: mq/mq-ID and zk/zk-ID.
package clusterdir
