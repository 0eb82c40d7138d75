package authz

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backupwire"
	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
)

// rule authorizes the requests of one API before their handler runs.
type rule struct {
	// upTo is the last version that the rule was written for. A later version may name resources in new ways.
	upTo int16
	// check removes the denied resources from the request, and writes their errors into denied. If it returns true, the
	// handler runs, and check must have registered amendments that add those errors to the handler's response.
	check func(a *Access, req kmsg.Request, denied kmsg.Response) bool
}

// newRule makes a rule of a check that takes its API's own types.
func newRule[Req kmsg.Request, Resp kmsg.Response](upTo int16, check func(a *Access, req Req, denied Resp) bool) rule {
	return rule{upTo, func(a *Access, req kmsg.Request, denied kmsg.Response) bool {
		return check(a, req.(Req), denied.(Resp))
	}}
}

func ruleFor(key kmsg.Key, version int16) (rule, bool) {
	r, ok := rules.Get()[key]
	return r, ok && version <= r.upTo
}

// HasRule reports whether clients other than super users can send this version of a request.
func HasRule(key kmsg.Key, version int16) bool {
	_, ok := ruleFor(key, version)
	return ok
}

// Authorize applies the API's rule, and reports whether the handler is to run on what is left of req. If not, the
// caller sends denied, which it has passed in empty. Authorize fails for a request that has no rule.
func (a *Access) Authorize(req kmsg.Request, denied kmsg.Response) (bool, error) {
	r, ok := ruleFor(a.key, a.version)
	if !ok {
		return false, fmt.Errorf("request of api key %d version %d is for super users only", a.key, a.version)
	}

	if !r.check(a, req, denied) {
		a.amendments = nil
		return false, nil
	}
	return true, nil
}

// rules has a rule for every API except ApiVersions and SASL's, which come before there is a principal. The rules check
// what Apache Kafka checks; mq/docs/reference/rights.md has the table.
var rules = lazy.Value[map[kmsg.Key]rule]{New: func() map[kmsg.Key]rule {
	return map[kmsg.Key]rule{
		kmsg.Produce:                 newRule(13, (*Access).produce),
		kmsg.Fetch:                   newRule(18, (*Access).fetch),
		kmsg.ListOffsets:             newRule(11, (*Access).listOffsets),
		kmsg.OffsetForLeaderEpoch:    newRule(4, (*Access).offsetForLeaderEpoch),
		kmsg.DeleteRecords:           newRule(2, (*Access).deleteRecords),
		kmsg.DescribeProducers:       newRule(0, (*Access).describeProducers),
		kmsg.Metadata:                newRule(13, (*Access).metadata),
		kmsg.DescribeTopicPartitions: newRule(0, (*Access).describeTopicPartitions),
		kmsg.CreateTopics:            newRule(7, (*Access).createTopics),
		kmsg.DeleteTopics:            newRule(6, (*Access).deleteTopics),
		kmsg.CreatePartitions:        newRule(3, (*Access).createPartitions),

		kmsg.FindCoordinator:        newRule(6, (*Access).findCoordinator),
		kmsg.JoinGroup:              newRule(9, (*Access).joinGroup),
		kmsg.SyncGroup:              newRule(5, (*Access).syncGroup),
		kmsg.Heartbeat:              newRule(4, (*Access).heartbeat),
		kmsg.LeaveGroup:             newRule(5, (*Access).leaveGroup),
		kmsg.ConsumerGroupHeartbeat: newRule(1, (*Access).consumerGroupHeartbeat),
		kmsg.ConsumerGroupDescribe:  newRule(1, (*Access).consumerGroupDescribe),
		kmsg.DescribeGroups:         newRule(6, (*Access).describeGroups),
		kmsg.ListGroups:             newRule(5, (*Access).listGroups),
		kmsg.DeleteGroups:           newRule(3, (*Access).deleteGroups),
		kmsg.OffsetCommit:           newRule(10, (*Access).offsetCommit),
		kmsg.OffsetFetch:            newRule(10, (*Access).offsetFetch),
		kmsg.OffsetDelete:           newRule(0, (*Access).offsetDelete),

		kmsg.InitProducerID:       newRule(5, (*Access).initProducerID),
		kmsg.AddPartitionsToTxn:   newRule(5, (*Access).addPartitionsToTxn),
		kmsg.AddOffsetsToTxn:      newRule(4, (*Access).addOffsetsToTxn),
		kmsg.TxnOffsetCommit:      newRule(6, (*Access).txnOffsetCommit),
		kmsg.EndTxn:               newRule(5, (*Access).endTxn),
		kmsg.WriteTxnMarkers:      newRule(2, (*Access).writeTxnMarkers),
		kmsg.DescribeTransactions: newRule(0, (*Access).describeTransactions),
		kmsg.ListTransactions:     newRule(2, (*Access).listTransactions),

		kmsg.DescribeCluster:              newRule(2, (*Access).describeCluster),
		kmsg.DescribeConfigs:              newRule(4, (*Access).describeConfigs),
		kmsg.AlterConfigs:                 newRule(2, (*Access).alterConfigs),
		kmsg.IncrementalAlterConfigs:      newRule(1, (*Access).incrementalAlterConfigs),
		kmsg.ElectLeaders:                 newRule(2, (*Access).electLeaders),
		kmsg.AlterPartitionAssignments:    newRule(1, (*Access).alterReassignments),
		kmsg.ListPartitionReassignments:   newRule(0, (*Access).listReassignments),
		kmsg.RemoveRaftVoter:              newRule(0, (*Access).removeNode),
		kmsg.AlterReplicaLogDirs:          newRule(2, (*Access).alterReplicaLogDirs),
		kmsg.DescribeLogDirs:              newRule(5, (*Access).describeLogDirs),
		kmsg.ControlledShutdown:           newRule(3, (*Access).controlledShutdown),
		kmsg.Envelope:                     newRule(0, (*Access).envelope),
		kmsg.DescribeACLs:                 newRule(3, (*Access).describeACLs),
		kmsg.CreateACLs:                   newRule(3, (*Access).createACLs),
		kmsg.DeleteACLs:                   newRule(3, (*Access).deleteACLs),
		kmsg.ListConfigResources:          newRule(1, (*Access).listConfigResources),
		kmsg.DescribeClientQuotas:         newRule(1, (*Access).describeClientQuotas),
		kmsg.AlterClientQuotas:            newRule(1, (*Access).alterClientQuotas),
		kmsg.DescribeUserSCRAMCredentials: newRule(0, (*Access).describeUserSCRAMCredentials),
		kmsg.AlterUserSCRAMCredentials:    newRule(0, (*Access).alterUserSCRAMCredentials),

		kmsg.ShareGroupHeartbeat:       newRule(1, (*Access).shareGroupHeartbeat),
		kmsg.ShareGroupDescribe:        newRule(1, (*Access).shareGroupDescribe),
		kmsg.ShareFetch:                newRule(2, (*Access).shareFetch),
		kmsg.ShareAcknowledge:          newRule(2, (*Access).shareAcknowledge),
		kmsg.WriteShareGroupState:      newRule(0, (*Access).writeShareGroupState),
		kmsg.DescribeShareGroupOffsets: newRule(1, (*Access).describeShareGroupOffsets),
		kmsg.AlterShareGroupOffsets:    newRule(0, (*Access).alterShareGroupOffsets),
		kmsg.DeleteShareGroupOffsets:   newRule(0, (*Access).deleteShareGroupOffsets),

		relay.Key:      newRule(0, (*Access).relay),
		backupwire.Key: newRule(0, (*Access).backup),
	}
}}
