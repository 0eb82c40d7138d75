package api

import "github.com/twmb/franz-go/pkg/kmsg"

// overlaps reports whether a request may be handled while the one before it on its connection has no answer yet.
//
// Kafka handles one request of a connection at a time, and clients count on it: they ask for offsets right behind a commit or a
// deletion, or change a setting twice, without waiting in between. Only requests that gain from it overlap here.
func overlaps(earlier, later kmsg.Key) bool {
	if earlier == later && (later == kmsg.CreateTopics || later == kmsg.DeleteTopics) {
		return true // they share the ensemble's syncs
	}
	return pipelined(earlier) && pipelined(later)
}

// pipelined reports whether an API is part of the steady work of producers and consumers. Such a request either takes its place in
// a log or a group before the next one is read, or its sender needs the answer to go on.
func pipelined(key kmsg.Key) bool {
	switch key {
	case kmsg.Produce, kmsg.Fetch, kmsg.Metadata, kmsg.FindCoordinator,
		kmsg.JoinGroup, kmsg.SyncGroup, kmsg.Heartbeat, kmsg.LeaveGroup, kmsg.ConsumerGroupHeartbeat, kmsg.OffsetCommit,
		kmsg.InitProducerID, kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn, kmsg.TxnOffsetCommit, kmsg.EndTxn, kmsg.WriteTxnMarkers,
		kmsg.ShareGroupHeartbeat, kmsg.ShareFetch, kmsg.ShareAcknowledge, kmsg.WriteShareGroupState, keyRelay:
		return true
	}
	return false
}
