package mq

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
)

// clientVersions lists the request versions that this client supports. Each connection uses the highest version that
// its broker supports too.
//
// Most maxima are those of Kafka 2.8, which all later brokers understand. A few are higher, for the newer group
// protocols and for static group leaders (KIP-814). The minima of Produce and Fetch are the first versions with record
// batches of format 2. A request that names topics by id sets a higher version itself (consume/topic_id.go).
var clientVersions = map[kmsg.Key]transport.VersionRange{
	kmsg.Produce:                 {Min: 3, Max: 9},
	kmsg.Fetch:                   {Min: 4, Max: 12},
	kmsg.ListOffsets:             {Min: 1, Max: 6},
	kmsg.Metadata:                {Min: 1, Max: 11},
	kmsg.OffsetCommit:            {Min: 2, Max: 8},
	kmsg.OffsetFetch:             {Min: 1, Max: 7},
	kmsg.FindCoordinator:         {Min: 0, Max: 3},
	kmsg.JoinGroup:               {Min: 0, Max: 9},
	kmsg.Heartbeat:               {Min: 0, Max: 4},
	kmsg.LeaveGroup:              {Min: 0, Max: 5},
	kmsg.SyncGroup:               {Min: 0, Max: 5},
	kmsg.DescribeGroups:          {Min: 0, Max: 6},
	kmsg.ListGroups:              {Min: 0, Max: 5},
	kmsg.CreateTopics:            {Min: 0, Max: 6},
	kmsg.DeleteTopics:            {Min: 0, Max: 5},
	kmsg.DeleteRecords:           {Min: 0, Max: 2},
	kmsg.InitProducerID:          {Min: 0, Max: 4},
	kmsg.OffsetForLeaderEpoch:    {Min: 2, Max: 3},
	kmsg.DescribeConfigs:         {Min: 0, Max: 4},
	kmsg.ElectLeaders:            {Min: 1, Max: 2}, // 0 has no election type
	kmsg.IncrementalAlterConfigs: {Min: 0, Max: 1},
	kmsg.CreatePartitions:        {Min: 0, Max: 3},
	kmsg.DeleteGroups:            {Min: 0, Max: 2},
	kmsg.ConsumerGroupHeartbeat:  {Min: 1, Max: 1}, // 0 is the preview in Kafka 3
	kmsg.ConsumerGroupDescribe:   {Min: 0, Max: 1},
	kmsg.AddPartitionsToTxn:      {Min: 0, Max: 3},
	kmsg.AddOffsetsToTxn:         {Min: 0, Max: 3},
	kmsg.TxnOffsetCommit:         {Min: 0, Max: 3},
	kmsg.EndTxn:                  {Min: 0, Max: 3},

	kmsg.SASLHandshake:                {Min: 1, Max: 1},
	kmsg.SASLAuthenticate:             {Min: 0, Max: 2},
	kmsg.DescribeACLs:                 {Min: 1, Max: 3}, // 0 has no prefixes
	kmsg.CreateACLs:                   {Min: 1, Max: 3},
	kmsg.DeleteACLs:                   {Min: 1, Max: 3},
	kmsg.DescribeClientQuotas:         {Min: 0, Max: 1},
	kmsg.AlterClientQuotas:            {Min: 0, Max: 1},
	kmsg.DescribeUserSCRAMCredentials: {Min: 0, Max: 0},
	kmsg.AlterUserSCRAMCredentials:    {Min: 0, Max: 0},

	kmsg.ShareGroupHeartbeat: {Min: 1, Max: 1},
	kmsg.ShareGroupDescribe:  {Min: 1, Max: 1},
	kmsg.ShareFetch:          {Min: 2, Max: 2}, // 1 cannot renew locks
	kmsg.ShareAcknowledge:    {Min: 2, Max: 2},

	kmsg.DescribeShareGroupOffsets: {Min: 0, Max: 0},
	kmsg.AlterShareGroupOffsets:    {Min: 0, Max: 0},

	kmsg.AlterPartitionAssignments:  {Min: 0, Max: 1}, // version 1 can forbid a change of the replication factor
	kmsg.ListPartitionReassignments: {Min: 0, Max: 0},
	kmsg.RemoveRaftVoter:            {Min: 0, Max: 0},
}
