// Package grouphost runs a broker's group coordinator, for classic groups, consumer groups and share groups.
//
// It has a shard for each partition of __consumer_offsets that the broker leads, and routes each request to the shard
// of its group. Packages classicgroup and consumergroup make the decisions, and package coordinator replicates them.
// The host adds what spans the shards or needs other parts of the broker: the budget for members' metadata, the offsets
// of deleted topics, the settings on which a queue's receivers agree, and the description and deletion of queues.
package grouphost
