// Package localcluster implements mq.Cluster: several brokers in one process, usually with their own ensemble, which
// the program can stop, kill, restart, add and remove.
//
// When a Cluster kills a broker in memory, it breaks the connections first and then takes a crash clone of the disk, so
// the clone lacks nothing that was acknowledged.
package localcluster
