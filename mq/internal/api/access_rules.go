package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
)

// rules has a rule for every API except ApiVersions and SASL's, which come before there is a principal. The rules check
// what Apache Kafka checks; mq/docs/reference/rights.md has the table.
var rules = lazy.Value[map[kmsg.Key]rule]{New: func() map[kmsg.Key]rule {
	return map[kmsg.Key]rule{
		kmsg.Produce:                 newRule(13, (*access).produce),
		kmsg.Fetch:                   newRule(18, (*access).fetch),
		kmsg.ListOffsets:             newRule(11, (*access).listOffsets),
		kmsg.OffsetForLeaderEpoch:    newRule(4, (*access).offsetForLeaderEpoch),
		kmsg.DeleteRecords:           newRule(2, (*access).deleteRecords),
		kmsg.DescribeProducers:       newRule(0, (*access).describeProducers),
		kmsg.Metadata:                newRule(13, (*access).metadata),
		kmsg.DescribeTopicPartitions: newRule(0, (*access).describeTopicPartitions),
		kmsg.CreateTopics:            newRule(7, (*access).createTopics),
		kmsg.DeleteTopics:            newRule(6, (*access).deleteTopics),
		kmsg.CreatePartitions:        newRule(3, (*access).createPartitions),

		kmsg.FindCoordinator:        newRule(6, (*access).findCoordinator),
		kmsg.JoinGroup:              newRule(9, (*access).joinGroup),
		kmsg.SyncGroup:              newRule(5, (*access).syncGroup),
		kmsg.Heartbeat:              newRule(4, (*access).heartbeat),
		kmsg.LeaveGroup:             newRule(5, (*access).leaveGroup),
		kmsg.ConsumerGroupHeartbeat: newRule(1, (*access).consumerGroupHeartbeat),
		kmsg.ConsumerGroupDescribe:  newRule(1, (*access).consumerGroupDescribe),
		kmsg.DescribeGroups:         newRule(6, (*access).describeGroups),
		kmsg.ListGroups:             newRule(5, (*access).listGroups),
		kmsg.DeleteGroups:           newRule(3, (*access).deleteGroups),
		kmsg.OffsetCommit:           newRule(10, (*access).offsetCommit),
		kmsg.OffsetFetch:            newRule(10, (*access).offsetFetch),
		kmsg.OffsetDelete:           newRule(0, (*access).offsetDelete),

		kmsg.InitProducerID:       newRule(5, (*access).initProducerID),
		kmsg.AddPartitionsToTxn:   newRule(5, (*access).addPartitionsToTxn),
		kmsg.AddOffsetsToTxn:      newRule(4, (*access).addOffsetsToTxn),
		kmsg.TxnOffsetCommit:      newRule(6, (*access).txnOffsetCommit),
		kmsg.EndTxn:               newRule(5, (*access).endTxn),
		kmsg.WriteTxnMarkers:      newRule(2, (*access).writeTxnMarkers),
		kmsg.DescribeTransactions: newRule(0, (*access).describeTransactions),
		kmsg.ListTransactions:     newRule(2, (*access).listTransactions),

		kmsg.DescribeCluster:              newRule(2, (*access).describeCluster),
		kmsg.DescribeConfigs:              newRule(4, (*access).describeConfigs),
		kmsg.AlterConfigs:                 newRule(2, (*access).alterConfigs),
		kmsg.IncrementalAlterConfigs:      newRule(1, (*access).incrementalAlterConfigs),
		kmsg.ElectLeaders:                 newRule(2, (*access).electLeaders),
		kmsg.AlterPartitionAssignments:    newRule(1, (*access).alterReassignments),
		kmsg.ListPartitionReassignments:   newRule(0, (*access).listReassignments),
		kmsg.RemoveRaftVoter:              newRule(0, (*access).removeNode),
		kmsg.AlterReplicaLogDirs:          newRule(2, (*access).alterReplicaLogDirs),
		kmsg.DescribeLogDirs:              newRule(5, (*access).describeLogDirs),
		kmsg.ControlledShutdown:           newRule(3, (*access).controlledShutdown),
		kmsg.Envelope:                     newRule(0, (*access).envelope),
		kmsg.DescribeACLs:                 newRule(3, (*access).describeACLs),
		kmsg.CreateACLs:                   newRule(3, (*access).createACLs),
		kmsg.DeleteACLs:                   newRule(3, (*access).deleteACLs),
		kmsg.ListConfigResources:          newRule(1, (*access).listConfigResources),
		kmsg.DescribeClientQuotas:         newRule(1, (*access).describeClientQuotas),
		kmsg.AlterClientQuotas:            newRule(1, (*access).alterClientQuotas),
		kmsg.DescribeUserSCRAMCredentials: newRule(0, (*access).describeUserSCRAMCredentials),
		kmsg.AlterUserSCRAMCredentials:    newRule(0, (*access).alterUserSCRAMCredentials),

		kmsg.ShareGroupHeartbeat:       newRule(1, (*access).shareGroupHeartbeat),
		kmsg.ShareGroupDescribe:        newRule(1, (*access).shareGroupDescribe),
		kmsg.ShareFetch:                newRule(2, (*access).shareFetch),
		kmsg.ShareAcknowledge:          newRule(2, (*access).shareAcknowledge),
		kmsg.WriteShareGroupState:      newRule(0, (*access).writeShareGroupState),
		kmsg.DescribeShareGroupOffsets: newRule(1, (*access).describeShareGroupOffsets),
		kmsg.AlterShareGroupOffsets:    newRule(0, (*access).alterShareGroupOffsets),
		kmsg.DeleteShareGroupOffsets:   newRule(0, (*access).deleteShareGroupOffsets),

		keyRelay:  newRule(0, (*access).relay),
		keyBackup: newRule(0, (*access).backup),
	}
}}
