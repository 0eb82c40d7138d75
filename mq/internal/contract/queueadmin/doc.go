// Package queueadmin is the protocol by which queues are counted, purged and deleted, and its caller's side. The
// client, the console and the metrics share it.
//
// A queue's state is spread over the brokers: its members are at the group's coordinator, its messages at the leaders
// of its partitions, its delayed messages and dead letters at yet others. So a caller sends each Request to every
// broker. A broker responds for what it leads or coordinates, under the caller's ACLs, and says how many partitions
// there are. The caller merges the responses, and knows from that whether a part is missing.
//
// Count follows the path of a message: delayed messages first, then the partitions, then the dead letters. A message
// that moves on meanwhile may be counted twice, but is not missed.
//
// Requests and responses are JSON in a tagged field of DescribeShareGroupOffsets.
package queueadmin
