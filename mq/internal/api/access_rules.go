package api

import "github.com/twmb/franz-go/pkg/kmsg"

// rules has one for every API that is served, but for ApiVersions and those of SASL, which come before there is a principal. They check what Apache Kafka
// checks; mq/docs/security.md has the table.
var rules = map[kmsg.Key]rule{
	kmsg.Produce:                 ruled(13, (*access).produce),
	kmsg.Fetch:                   ruled(18, (*access).fetch),
	kmsg.ListOffsets:             ruled(11, (*access).listOffsets),
	kmsg.OffsetForLeaderEpoch:    ruled(4, (*access).offsetForLeaderEpoch),
	kmsg.DeleteRecords:           ruled(2, (*access).deleteRecords),
	kmsg.DescribeProducers:       ruled(0, (*access).describeProducers),
	kmsg.Metadata:                ruled(13, (*access).metadata),
	kmsg.DescribeTopicPartitions: ruled(0, (*access).describeTopicPartitions),
	kmsg.CreateTopics:            ruled(7, (*access).createTopics),
	kmsg.DeleteTopics:            ruled(6, (*access).deleteTopics),
	kmsg.CreatePartitions:        ruled(3, (*access).createPartitions),

	kmsg.FindCoordinator:        ruled(6, (*access).findCoordinator),
	kmsg.JoinGroup:              ruled(9, (*access).joinGroup),
	kmsg.SyncGroup:              ruled(5, (*access).syncGroup),
	kmsg.Heartbeat:              ruled(4, (*access).heartbeat),
	kmsg.LeaveGroup:             ruled(5, (*access).leaveGroup),
	kmsg.ConsumerGroupHeartbeat: ruled(1, (*access).consumerGroupHeartbeat),
	kmsg.ConsumerGroupDescribe:  ruled(1, (*access).consumerGroupDescribe),
	kmsg.DescribeGroups:         ruled(6, (*access).describeGroups),
	kmsg.ListGroups:             ruled(5, (*access).listGroups),
	kmsg.DeleteGroups:           ruled(3, (*access).deleteGroups),
	kmsg.OffsetCommit:           ruled(10, (*access).offsetCommit),
	kmsg.OffsetFetch:            ruled(10, (*access).offsetFetch),
	kmsg.OffsetDelete:           ruled(0, (*access).offsetDelete),

	kmsg.InitProducerID:       ruled(5, (*access).initProducerID),
	kmsg.AddPartitionsToTxn:   ruled(5, (*access).addPartitionsToTxn),
	kmsg.AddOffsetsToTxn:      ruled(4, (*access).addOffsetsToTxn),
	kmsg.TxnOffsetCommit:      ruled(6, (*access).txnOffsetCommit),
	kmsg.EndTxn:               ruled(5, (*access).endTxn),
	kmsg.WriteTxnMarkers:      ruled(2, (*access).writeTxnMarkers),
	kmsg.DescribeTransactions: ruled(0, (*access).describeTransactions),
	kmsg.ListTransactions:     ruled(2, (*access).listTransactions),

	kmsg.DescribeCluster:              ruled(2, (*access).describeCluster),
	kmsg.DescribeConfigs:              ruled(4, (*access).describeConfigs),
	kmsg.AlterConfigs:                 ruled(2, (*access).alterConfigs),
	kmsg.IncrementalAlterConfigs:      ruled(1, (*access).incrementalAlterConfigs),
	kmsg.ElectLeaders:                 ruled(2, (*access).electLeaders),
	kmsg.ControlledShutdown:           ruled(3, (*access).controlledShutdown),
	kmsg.Envelope:                     ruled(0, (*access).envelope),
	kmsg.DescribeACLs:                 ruled(3, (*access).describeACLs),
	kmsg.CreateACLs:                   ruled(3, (*access).createACLs),
	kmsg.DeleteACLs:                   ruled(3, (*access).deleteACLs),
	kmsg.DescribeClientQuotas:         ruled(1, (*access).describeClientQuotas),
	kmsg.AlterClientQuotas:            ruled(1, (*access).alterClientQuotas),
	kmsg.DescribeUserSCRAMCredentials: ruled(0, (*access).describeUserSCRAMCredentials),
	kmsg.AlterUserSCRAMCredentials:    ruled(0, (*access).alterUserSCRAMCredentials),
}
