package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// The keys of the APIs that are served.
const (
	keyProduce                 int16 = 0
	keyFetch                   int16 = 1
	keyListOffsets             int16 = 2
	keyMetadata                int16 = 3
	keyOffsetCommit            int16 = 8
	keyOffsetFetch             int16 = 9
	keyFindCoordinator         int16 = 10
	keyJoinGroup               int16 = 11
	keyHeartbeat               int16 = 12
	keyLeaveGroup              int16 = 13
	keySyncGroup               int16 = 14
	keyDescribeGroups          int16 = 15
	keyListGroups              int16 = 16
	keyApiVersions             int16 = 18
	keyCreateTopics            int16 = 19
	keyDeleteTopics            int16 = 20
	keyDeleteRecords           int16 = 21
	keyInitProducerID          int16 = 22
	keyOffsetForLeaderEpoch    int16 = 23
	keyAddPartitionsToTxn      int16 = 24
	keyAddOffsetsToTxn         int16 = 25
	keyEndTxn                  int16 = 26
	keyWriteTxnMarkers         int16 = 27
	keyTxnOffsetCommit         int16 = 28
	keyDescribeConfigs         int16 = 32
	keyAlterConfigs            int16 = 33
	keyAlterReplicaLogDirs     int16 = 34
	keyDescribeLogDirs         int16 = 35
	keyCreatePartitions        int16 = 37
	keyDeleteGroups            int16 = 42
	keyElectLeaders            int16 = 43
	keyIncrementalAlterConfigs int16 = 44
	keyAlterReassignments      int16 = 45
	keyListReassignments       int16 = 46
	keyOffsetDelete            int16 = 47
	keyDescribeCluster         int16 = 60
	keyDescribeProducers       int16 = 61
	keyDescribeTransactions    int16 = 65
	keyListTransactions        int16 = 66
	keyConsumerGroupHeartbeat  int16 = 68
	keyConsumerGroupDescribe   int16 = 69
	keyDescribeTopicPartitions int16 = 75
	keyControlledShutdown      int16 = 7

	keyShareGroupHeartbeat       int16 = 76
	keyShareGroupDescribe        int16 = 77
	keyShareFetch                int16 = 78
	keyShareAcknowledge          int16 = 79
	keyWriteShareGroupState      int16 = 85
	keyDescribeShareGroupOffsets int16 = 90
	keyAlterShareGroupOffsets    int16 = 91
	keyDeleteShareGroupOffsets   int16 = 92
)

// api is one Kafka API: the versions served, and its handler.
type api struct {
	min, max int16
	// hidden APIs are not advertised: brokers speak them among themselves.
	hidden bool
	// needs, if set, says whether the API is advertised in a cluster.
	needs func(img *meta.Image) bool
	// requestBytesMax bounds its frames; 0: apiRequestBytesMax.
	requestBytesMax int
	handle          func(*Server, *call)
}

// apiRequestBytesMax bounds frames of every API but Produce, whatever Config.RequestBytesMax allows: none of them carries
// records. It is as much as an assignment of 50,000 partitions takes.
const apiRequestBytesMax = 4 << 20

// apis is the table of what is served. Versions end where Kafka 4.4's do. Produce is listed from version 0 on, as by
// Apache Kafka 4, since librdkafka compresses nothing for brokers that do not list it; see produceVersionMin.
var apis = map[int16]*api{
	keyProduce:                 {min: 0, max: 13, requestBytesMax: -1, handle: (*Server).produce},
	keyFetch:                   {min: 4, max: 18, handle: (*Server).fetch},
	keyListOffsets:             {min: 0, max: 11, handle: (*Server).listOffsets},
	keyMetadata:                {min: 0, max: 13, handle: (*Server).metadata},
	keyOffsetCommit:            {min: 0, max: 10, handle: (*Server).offsetCommit},
	keyOffsetFetch:             {min: 0, max: 10, handle: (*Server).offsetFetch},
	keyFindCoordinator:         {min: 0, max: 6, handle: (*Server).findCoordinator},
	keyJoinGroup:               {min: 0, max: 9, handle: (*Server).joinGroup},
	keyHeartbeat:               {min: 0, max: 4, handle: (*Server).heartbeat},
	keyLeaveGroup:              {min: 0, max: 5, handle: (*Server).leaveGroup},
	keySyncGroup:               {min: 0, max: 5, handle: (*Server).syncGroup},
	keyDescribeGroups:          {min: 0, max: 6, handle: (*Server).describeGroups},
	keyListGroups:              {min: 0, max: 5, handle: (*Server).listGroups},
	keyApiVersions:             {min: 0, max: 5, handle: nil}, // answered by dispatch
	keyCreateTopics:            {min: 0, max: 7, handle: (*Server).createTopics},
	keyDeleteTopics:            {min: 0, max: 6, handle: (*Server).deleteTopics},
	keyDeleteRecords:           {min: 0, max: 2, handle: (*Server).deleteRecords},
	keyInitProducerID:          {min: 0, max: 5, handle: (*Server).initProducerID},
	keyOffsetForLeaderEpoch:    {min: 0, max: 4, handle: (*Server).offsetForLeaderEpoch},
	keyAddPartitionsToTxn:      {min: 0, max: 5, handle: (*Server).addPartitionsToTxn},
	keyAddOffsetsToTxn:         {min: 0, max: 4, handle: (*Server).addOffsetsToTxn},
	keyEndTxn:                  {min: 0, max: 5, handle: (*Server).endTxn},
	keyWriteTxnMarkers:         {min: 0, max: 2, handle: (*Server).writeTxnMarkers},
	keyTxnOffsetCommit:         {min: 0, max: 6, handle: (*Server).txnOffsetCommit},
	keyDescribeConfigs:         {min: 0, max: 4, handle: (*Server).describeConfigs},
	keyAlterConfigs:            {min: 0, max: 2, handle: (*Server).alterConfigs},
	keyAlterReplicaLogDirs:     {min: 0, max: 2, handle: (*Server).alterReplicaLogDirs},
	keyDescribeLogDirs:         {min: 0, max: 5, handle: (*Server).describeLogDirs},
	keyCreatePartitions:        {min: 0, max: 3, handle: (*Server).createPartitions},
	keyDeleteGroups:            {min: 0, max: 3, handle: (*Server).deleteGroups},
	keyElectLeaders:            {min: 0, max: 2, handle: (*Server).electLeaders},
	keyIncrementalAlterConfigs: {min: 0, max: 1, handle: (*Server).incrementalAlterConfigs},
	keyAlterReassignments:      {min: 0, max: 1, needs: (*meta.Image).Reassignments, handle: (*Server).alterReassignments},
	keyListReassignments:       {min: 0, max: 0, needs: (*meta.Image).Reassignments, handle: (*Server).listReassignments},
	keyOffsetDelete:            {min: 0, max: 0, handle: (*Server).offsetDelete},
	keyDescribeCluster:         {min: 0, max: 2, handle: (*Server).describeCluster},
	keyDescribeProducers:       {min: 0, max: 0, handle: (*Server).describeProducers},
	keyDescribeTransactions:    {min: 0, max: 0, handle: (*Server).describeTransactions},
	keyListTransactions:        {min: 0, max: 2, handle: (*Server).listTransactions},
	keyConsumerGroupHeartbeat:  {min: 0, max: 1, needs: (*meta.Image).ConsumerGroups, handle: (*Server).consumerGroupHeartbeat},
	keyConsumerGroupDescribe:   {min: 0, max: 1, needs: (*meta.Image).ConsumerGroups, handle: (*Server).consumerGroupDescribe},
	keyDescribeTopicPartitions: {min: 0, max: 0, handle: (*Server).describeTopicPartitions},
	keyControlledShutdown:      {min: 3, max: 3, hidden: true, handle: (*Server).controlledShutdown},

	int16(kmsg.SASLHandshake):                {min: 0, max: 1}, // these three are the reader's own
	int16(kmsg.SASLAuthenticate):             {min: 0, max: 2},
	int16(kmsg.Envelope):                     {hidden: true},
	int16(kmsg.DescribeACLs):                 {min: 0, max: 3, handle: (*Server).describeACLs},
	int16(kmsg.CreateACLs):                   {min: 0, max: 3, handle: (*Server).createACLs},
	int16(kmsg.DeleteACLs):                   {min: 0, max: 3, handle: (*Server).deleteACLs},
	int16(kmsg.ListConfigResources):          {min: 0, max: 1, handle: (*Server).listConfigResources},
	int16(kmsg.DescribeClientQuotas):         {min: 0, max: 1, handle: (*Server).describeClientQuotas},
	int16(kmsg.AlterClientQuotas):            {min: 0, max: 1, handle: (*Server).alterClientQuotas},
	int16(kmsg.DescribeUserSCRAMCredentials): {handle: (*Server).describeUserSCRAMCredentials},
	int16(kmsg.AlterUserSCRAMCredentials):    {handle: (*Server).alterUserSCRAMCredentials},

	keyShareGroupHeartbeat:       {min: 1, max: 1, needs: (*meta.Image).Queues, handle: (*Server).shareGroupHeartbeat},
	keyShareGroupDescribe:        {min: 1, max: 1, needs: (*meta.Image).Queues, handle: (*Server).shareGroupDescribe},
	keyShareFetch:                {min: 1, max: 2, needs: (*meta.Image).Queues, handle: (*Server).shareFetch},
	keyShareAcknowledge:          {min: 1, max: 2, needs: (*meta.Image).Queues, handle: (*Server).shareAcknowledge},
	keyWriteShareGroupState:      {min: 0, max: 0, hidden: true, handle: (*Server).writeShareGroupState},
	keyDescribeShareGroupOffsets: {min: 0, max: 1, needs: (*meta.Image).Queues, handle: (*Server).describeShareGroupOffsets},
	keyAlterShareGroupOffsets:    {min: 0, max: 0, needs: (*meta.Image).Queues, handle: (*Server).alterShareGroupOffsets},
	keyDeleteShareGroupOffsets:   {min: 0, max: 0, needs: (*meta.Image).Queues, handle: (*Server).deleteShareGroupOffsets},

	keyRelay: {handle: (*Server).relay},
}

// serves says whether version is one of the API's.
func (a *api) serves(version int16) bool {
	return version >= a.min && version <= a.max
}

// apiVersionsKeys lists what ApiVersions advertises in a cluster, by key.
func apiVersionsKeys(img *meta.Image) []kmsg.ApiVersionsResponseApiKey {
	var keys []kmsg.ApiVersionsResponseApiKey
	for key := range int16(kmsg.MaxKey + 1) {
		a := apis[key]
		if a == nil || a.hidden || a.needs != nil && !a.needs(img) {
			continue
		}
		k := kmsg.NewApiVersionsResponseApiKey()
		k.ApiKey, k.MinVersion, k.MaxVersion = key, a.min, a.max
		keys = append(keys, k)
	}
	return keys
}
