// Package localcluster implements mq.Cluster: several brokers in one process, usually with their own ensemble, which
// the program can stop, kill, restart, add and remove.
//
// A broker's disk may be simulated in memory. To kill such a broker, the Cluster first breaks its connections. Then it
// copies the disk as a crash would leave it, and a restart uses that copy. In the opposite order, the broker could
// still acknowledge a record that the copy lacks.
package localcluster
