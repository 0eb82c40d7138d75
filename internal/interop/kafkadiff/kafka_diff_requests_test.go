package kafkadiff

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// The requests below set the fields of all versions: each sends those that it has.

// kafkaTime is the records' first time: not so long ago that Apache's brokers would begin a segment with what comes now, where they end an
// answer.
var kafkaTime = time.Now().Add(-2 * time.Hour).UnixMilli()

// kafkaBatch is what makes a batch of records.
type kafkaBatch struct {
	records    int
	attributes int16
	at         int64 // the first record's time, after kafkaTime
	pid        int64 // 0: none
	epoch      int16
	sequence   int32
	nullKeys   bool
	damaged    bool
	magic      int8 // 0: 2
}

func (k kafkaBatch) bytes() []byte {
	var records []byte
	for i := range k.records {
		r := []byte{0}
		r = binary.AppendVarint(r, int64(i)) // time
		r = binary.AppendVarint(r, int64(i)) // offset
		if k.nullKeys {
			r = binary.AppendVarint(r, -1)
		} else {
			r = append(binary.AppendVarint(r, 1), 'k')
		}
		r = append(binary.AppendVarint(r, 2), 'v', 'a'+byte(i%26))
		r = append(r, 0)
		records = append(binary.AppendVarint(records, int64(len(r))), r...)
	}
	pid, epoch, sequence := k.pid, k.epoch, k.sequence
	if pid == 0 {
		pid, epoch, sequence = -1, -1, -1
	}
	b := make([]byte, 17, 61+len(records)) // first offset, length, leader epoch, magic and checksum
	b[16] = 2
	if k.magic != 0 {
		b[16] = byte(k.magic)
	}
	b = binary.BigEndian.AppendUint32(b, 0)
	b = binary.BigEndian.AppendUint16(b, uint16(k.attributes))
	b = binary.BigEndian.AppendUint32(b, uint32(k.records-1))
	b = binary.BigEndian.AppendUint64(b, uint64(kafkaTime+k.at))
	b = binary.BigEndian.AppendUint64(b, uint64(kafkaTime+k.at+int64(max(0, k.records-1))))
	b = binary.BigEndian.AppendUint64(b, uint64(pid))
	b = binary.BigEndian.AppendUint16(b, uint16(epoch))
	b = binary.BigEndian.AppendUint32(b, uint32(sequence))
	b = binary.BigEndian.AppendUint32(b, uint32(k.records))
	b = append(b, records...)
	binary.BigEndian.PutUint32(b[8:], uint32(len(b)-12))
	crc := crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli))
	if k.damaged {
		crc++
	}
	binary.BigEndian.PutUint32(b[17:], crc)
	return b
}

// kafkaID is the mark of a topic's id.
func kafkaID(topic string) [16]byte {
	if len(topic) != len("§a") {
		return [16]byte{9, 9}
	}
	return [16]byte{1, topic[len("§")]}
}

func kafkaProduce(acks int16, topic string, partition int32, batch []byte) kmsg.Request {
	p := kmsg.NewProduceRequestTopicPartition()
	p.Partition, p.Records = partition, batch
	t := kmsg.NewProduceRequestTopic()
	t.Topic, t.TopicID, t.Partitions = topic, kafkaID(topic), append(t.Partitions, p)
	r := kmsg.NewPtrProduceRequest()
	r.Acks, r.TimeoutMillis, r.Topics = acks, 5000, append(r.Topics, t)
	return r
}

func kafkaFetch(topic string, partition int32, offset int64, edit ...func(*kmsg.FetchRequest, *kmsg.FetchRequestTopicPartition)) kmsg.Request {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition, p.FetchOffset, p.PartitionMaxBytes = partition, offset, 1<<20
	r := kmsg.NewPtrFetchRequest()
	r.MaxWaitMillis, r.MinBytes, r.MaxBytes, r.SessionEpoch = 0, 0, 1<<20, -1
	for _, e := range edit {
		e(r, &p)
	}
	t := kmsg.NewFetchRequestTopic()
	t.Topic, t.TopicID, t.Partitions = topic, kafkaID(topic), append(t.Partitions, p)
	r.Topics = append(r.Topics, t)
	return r
}

func kafkaListOffsets(topic string, partition int32, timestamp int64, epoch int32) kmsg.Request {
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Partition, p.Timestamp, p.CurrentLeaderEpoch = partition, timestamp, epoch
	t := kmsg.NewListOffsetsRequestTopic()
	t.Topic, t.Partitions = topic, append(t.Partitions, p)
	r := kmsg.NewPtrListOffsetsRequest()
	r.ReplicaID, r.Topics, r.TimeoutMillis = -1, append(r.Topics, t), 5000
	return r
}

// kafkaMetadata asks for topics, or for all.
func kafkaMetadata(topics ...string) kmsg.Request {
	r := kmsg.NewPtrMetadataRequest()
	for _, name := range topics {
		t := kmsg.NewMetadataRequestTopic()
		t.Topic = &name
		r.Topics = append(r.Topics, t)
	}
	return r
}

func kafkaCreate(topic string, partitions int32, replicas int16, configs ...string) *kmsg.CreateTopicsRequest {
	t := kmsg.NewCreateTopicsRequestTopic()
	t.Topic, t.NumPartitions, t.ReplicationFactor = topic, partitions, replicas
	for i := 0; i+1 < len(configs); i += 2 {
		c := kmsg.NewCreateTopicsRequestTopicConfig()
		c.Name, c.Value = configs[i], &configs[i+1]
		t.Configs = append(t.Configs, c)
	}
	r := kmsg.NewPtrCreateTopicsRequest()
	r.Topics, r.TimeoutMillis = append(r.Topics, t), 10_000
	return r
}

func kafkaDelete(topic string) kmsg.Request {
	t := kmsg.NewDeleteTopicsRequestTopic()
	t.Topic = &topic
	r := kmsg.NewPtrDeleteTopicsRequest()
	r.TopicNames, r.Topics, r.TimeoutMillis = []string{topic}, append(r.Topics, t), 10_000
	return r
}

func kafkaCreatePartitions(topic string, count int32, validate bool) kmsg.Request {
	t := kmsg.NewCreatePartitionsRequestTopic()
	t.Topic, t.Count = topic, count
	r := kmsg.NewPtrCreatePartitionsRequest()
	r.Topics, r.TimeoutMillis, r.ValidateOnly = append(r.Topics, t), 10_000, validate
	return r
}

func kafkaDeleteRecords(topic string, partition int32, offset int64) kmsg.Request {
	p := kmsg.NewDeleteRecordsRequestTopicPartition()
	p.Partition, p.Offset = partition, offset
	t := kmsg.NewDeleteRecordsRequestTopic()
	t.Topic, t.Partitions = topic, append(t.Partitions, p)
	r := kmsg.NewPtrDeleteRecordsRequest()
	r.Topics, r.TimeoutMillis = append(r.Topics, t), 5000
	return r
}

func kafkaLeaderEpoch(topic string, partition, current, epoch int32) kmsg.Request {
	p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
	p.Partition, p.CurrentLeaderEpoch, p.LeaderEpoch = partition, current, epoch
	t := kmsg.NewOffsetForLeaderEpochRequestTopic()
	t.Topic, t.Partitions = topic, append(t.Partitions, p)
	r := kmsg.NewPtrOffsetForLeaderEpochRequest()
	r.ReplicaID, r.Topics = -1, append(r.Topics, t)
	return r
}

func kafkaInitProducer(id int64, epoch int16) kmsg.Request {
	r := kmsg.NewPtrInitProducerIDRequest()
	r.TransactionTimeoutMillis, r.ProducerID, r.ProducerEpoch = 60_000, id, epoch
	return r
}

func kafkaCommit(group, member string, generation int32, topic string, partition int32, offset int64, metadata *string) kmsg.Request {
	p := kmsg.NewOffsetCommitRequestTopicPartition()
	p.Partition, p.Offset, p.Metadata = partition, offset, metadata
	t := kmsg.NewOffsetCommitRequestTopic()
	t.Topic, t.TopicID, t.Partitions = topic, kafkaID(topic), append(t.Partitions, p)
	r := kmsg.NewPtrOffsetCommitRequest()
	r.Group, r.MemberID, r.Generation, r.Topics = group, member, generation, append(r.Topics, t)
	return r
}

// kafkaOffsets asks for a group's offsets of partitions 0 and 1, or for all of them.
func kafkaOffsets(group string, stable bool, topics ...string) kmsg.Request {
	r := kmsg.NewPtrOffsetFetchRequest()
	r.Group, r.RequireStable = group, stable
	g := kmsg.NewOffsetFetchRequestGroup()
	g.Group = group
	for _, name := range topics {
		t := kmsg.NewOffsetFetchRequestTopic()
		t.Topic, t.Partitions = name, []int32{0, 1}
		r.Topics = append(r.Topics, t)
		gt := kmsg.NewOffsetFetchRequestGroupTopic()
		gt.Topic, gt.TopicID, gt.Partitions = name, kafkaID(name), t.Partitions
		g.Topics = append(g.Topics, gt)
	}
	r.Groups = append(r.Groups, g)
	return r
}

func kafkaFindCoordinator(key string, kind int8) kmsg.Request {
	r := kmsg.NewPtrFindCoordinatorRequest()
	r.CoordinatorKey, r.CoordinatorType, r.CoordinatorKeys = key, kind, []string{key}
	return r
}

func kafkaJoin(group, member string, protocols ...string) *kmsg.JoinGroupRequest {
	r := kmsg.NewPtrJoinGroupRequest()
	r.Group, r.MemberID, r.ProtocolType, r.SessionTimeoutMillis, r.RebalanceTimeoutMillis = group, member, "consumer", 600_000, 15_000
	for _, name := range protocols {
		p := kmsg.NewJoinGroupRequestProtocol()
		p.Name, p.Metadata = name, kafkaSubscription("§a")
		r.Protocols = append(r.Protocols, p)
	}
	return r
}

// kafkaSubscription is what a consumer tells of itself. Marks in bytes are not replaced, so the topic is another one there.
func kafkaSubscription(topics ...string) []byte {
	m := kmsg.NewConsumerMemberMetadata()
	m.Topics = slices.Clone(topics)
	return m.AppendTo(nil)
}

func kafkaSync(group, member string, generation int32, members ...string) *kmsg.SyncGroupRequest {
	r := kmsg.NewPtrSyncGroupRequest()
	r.Group, r.MemberID, r.Generation = group, member, generation
	r.ProtocolType, r.Protocol = new("consumer"), new("range")
	for i, m := range members {
		a := kmsg.NewSyncGroupRequestGroupAssignment()
		a.MemberID, a.MemberAssignment = m, []byte{'p', byte('0' + i)}
		r.GroupAssignment = append(r.GroupAssignment, a)
	}
	return r
}

func kafkaHeartbeat(group, member string, generation int32) kmsg.Request {
	r := kmsg.NewPtrHeartbeatRequest()
	r.Group, r.MemberID, r.Generation = group, member, generation
	return r
}

func kafkaLeave(group, member string) *kmsg.LeaveGroupRequest {
	r := kmsg.NewPtrLeaveGroupRequest()
	m := kmsg.NewLeaveGroupRequestMember()
	m.MemberID = member
	r.Group, r.MemberID, r.Members = group, member, append(r.Members, m)
	return r
}

func kafkaDescribeGroups(groups ...string) kmsg.Request {
	r := kmsg.NewPtrDescribeGroupsRequest()
	r.Groups = groups
	return r
}

func kafkaDeleteGroups(groups ...string) kmsg.Request {
	r := kmsg.NewPtrDeleteGroupsRequest()
	r.Groups = groups
	return r
}

func kafkaOffsetDelete(group, topic string, partition int32) kmsg.Request {
	p := kmsg.NewOffsetDeleteRequestTopicPartition()
	p.Partition = partition
	t := kmsg.NewOffsetDeleteRequestTopic()
	t.Topic, t.Partitions = topic, append(t.Partitions, p)
	r := kmsg.NewPtrOffsetDeleteRequest()
	r.Group, r.Topics = group, append(r.Topics, t)
	return r
}

func kafkaDescribeConfigs(kind kmsg.ConfigResourceType, name string, synonyms bool, configs ...string) kmsg.Request {
	res := kmsg.NewDescribeConfigsRequestResource()
	res.ResourceType, res.ResourceName, res.ConfigNames = kind, name, configs
	r := kmsg.NewPtrDescribeConfigsRequest()
	r.Resources, r.IncludeSynonyms = append(r.Resources, res), synonyms
	return r
}

func kafkaAlterConfigs(kind kmsg.ConfigResourceType, name string, validate bool, configs ...string) kmsg.Request {
	res := kmsg.NewAlterConfigsRequestResource()
	res.ResourceType, res.ResourceName = kind, name
	for i := 0; i+1 < len(configs); i += 2 {
		c := kmsg.NewAlterConfigsRequestResourceConfig()
		c.Name, c.Value = configs[i], &configs[i+1]
		res.Configs = append(res.Configs, c)
	}
	r := kmsg.NewPtrAlterConfigsRequest()
	r.Resources, r.ValidateOnly = append(r.Resources, res), validate
	return r
}

func kafkaIncrementalConfigs(kind kmsg.ConfigResourceType, name string, op kmsg.IncrementalAlterConfigOp, config string, value *string) kmsg.Request {
	res := kmsg.NewIncrementalAlterConfigsRequestResource()
	res.ResourceType, res.ResourceName = kind, name
	c := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
	c.Name, c.Op, c.Value = config, op, value
	res.Configs = append(res.Configs, c)
	r := kmsg.NewPtrIncrementalAlterConfigsRequest()
	r.Resources = append(r.Resources, res)
	return r
}

func kafkaElect(kind int8, topic string, partitions ...int32) kmsg.Request {
	r := kmsg.NewPtrElectLeadersRequest()
	r.ElectionType, r.TimeoutMillis = kind, 5000
	if topic != "" { // else all that need it
		t := kmsg.NewElectLeadersRequestTopic()
		t.Topic, t.Partitions = topic, partitions
		r.Topics = append(r.Topics, t)
	}
	return r
}

func kafkaApiVersions() kmsg.Request {
	r := kmsg.NewPtrApiVersionsRequest()
	r.ClientSoftwareName, r.ClientSoftwareVersion = "diff", "1"
	return r
}

func kafkaDescribeCluster(operations bool) kmsg.Request {
	r := kmsg.NewPtrDescribeClusterRequest()
	r.IncludeClusterAuthorizedOperations = operations
	return r
}

// kafkaDescribeTopics asks for a page of the partitions of topics, or of all.
func kafkaDescribeTopics(limit int32, topics ...string) *kmsg.DescribeTopicPartitionsRequest {
	r := &kmsg.DescribeTopicPartitionsRequest{ResponsePartitionLimit: limit}
	for _, name := range topics {
		r.Topics = append(r.Topics, kmsg.DescribeTopicPartitionsRequestTopic{Topic: name})
	}
	return r
}
