package kafkadiff

import (
	"encoding/binary"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file has the conditions that rules put on requests. A generated request names one topic and one partition,
// except in fetch sessions.

// condition narrows a rule. It is asked only about the rule's kinds of requests and its fields.
type condition func(d *kafkaDifference) bool

func both(a, b condition) condition { return func(d *kafkaDifference) bool { return a(d) && b(d) } }

// sent returns the request as the brokers read it: fields that its version lacks have their defaults.
func (d *kafkaDifference) sent() kmsg.Request {
	req := d.steps[d.step].req
	out := kmsg.RequestForKey(req.Key())
	out.SetVersion(req.GetVersion())
	if err := out.ReadFrom(req.AppendTo(nil)); err != nil {
		panic(err)
	}
	return out
}

// earlier reports whether a request of type T before the one that differs satisfies ok.
func earlier[T kmsg.Request](d *kafkaDifference, ok func(req T, slot int) bool) bool {
	return slices.ContainsFunc(d.steps[:d.step], func(st kafkaStep) bool {
		req, is := st.req.(T)
		return is && ok(req, st.slot)
	})
}

// element returns the name of the element of a list that the path leads through, or "".
func (d *kafkaDifference) element(list string) string {
	_, rest, _ := strings.Cut("."+d.path, "."+list+"[")
	name, _, _ := strings.Cut(rest, "]")
	return name
}

func sinceOutage(d *kafkaDifference) bool { return d.route.sinceOutage }

// topicWasDeleted reports whether the sequence has deleted the topic, which the response gives by name or as "id N of
// NAME".
func topicWasDeleted(d *kafkaDifference) bool {
	return earlier(d, func(r *kmsg.DeleteTopicsRequest, _ int) bool {
		return strings.HasSuffix(" "+d.element("Topics"), " "+r.TopicNames[0])
	})
}

// Fetch

// limitIsReached reports whether Apache's batches and their cut rest fill the request's limit exactly.
func limitIsReached(d *kafkaDifference) bool {
	r := d.sent().(*kmsg.FetchRequest)
	size, _ := strconv.Atoi(strings.TrimSuffix(d.theirs, " bytes"))
	for path, value := range d.apache {
		if length, _ := strconv.Atoi(value); strings.HasSuffix(path, "].Length") {
			size += 12 + length // the first offset and the length itself
		}
	}
	return len(r.Topics) > 0 && size == int(min(r.MaxBytes, r.Topics[0].Partitions[0].PartitionMaxBytes))
}

func toFollowerWithoutRack(d *kafkaDifference) bool {
	return d.route.pastLeader && d.sent().(*kmsg.FetchRequest).Rack == ""
}

func continuesSession(d *kafkaDifference) bool {
	epoch := d.sent().(*kmsg.FetchRequest).SessionEpoch
	return epoch != -1 && epoch != 0
}

func readsCommitted(d *kafkaDifference) bool {
	return d.sent().(*kmsg.FetchRequest).IsolationLevel == 1
}

// Produce

// producedBatch is the header of a request's batch, with the marks of kafkaStep.
type producedBatch struct {
	topic      string
	partition  int32
	attributes uint16
	producer   int64
	sequence   int32
}

func batchOf(req kmsg.Request) producedBatch {
	t := req.(*kmsg.ProduceRequest).Topics[0]
	b, be := t.Partitions[0].Records, binary.BigEndian
	if len(b) < batchRecordsAt {
		return producedBatch{producer: -1}
	}
	return producedBatch{
		t.Topic, t.Partitions[0].Partition, be.Uint16(b[batchAttributesAt:]), int64(be.Uint64(b[batchProducerAt:])), int32(be.Uint32(b[batchSequenceAt:])),
	}
}

func (b producedBatch) sameStream(o producedBatch) bool {
	return b.producer != -1 && b.producer == o.producer && b.topic == o.topic && b.partition == o.partition
}

func (b producedBatch) transactional() bool { return b.attributes&16 != 0 }

// producerWroteBefore reports whether the batch can be a retry.
func producerWroteBefore(d *kafkaDifference) bool {
	b := batchOf(d.steps[d.step].req)
	return earlier(d, func(r *kmsg.ProduceRequest, _ int) bool { return b.sameStream(batchOf(r)) })
}

func hasUnknownCodec(d *kafkaDifference) bool { return batchOf(d.steps[d.step].req).attributes&7 > 4 }

// afterLateRetry reports whether a transaction's batch has the next sequence, and its producer has sent an earlier one
// again.
func afterLateRetry(d *kafkaDifference) bool {
	b := batchOf(d.steps[d.step].req)
	return b.transactional() && b.sequence == kafkaLast && earlier(d, func(r *kmsg.ProduceRequest, _ int) bool {
		return b.sameStream(batchOf(r)) && batchOf(r).sequence == kafkaLast-1
	})
}

// writesInTransaction covers transactional writes in the versions that know TRANSACTION_ABORTABLE, or in those that do
// not.
func writesInTransaction(knowsAbortable bool) condition {
	return func(d *kafkaDifference) bool {
		if r, ok := d.steps[d.step].req.(*kmsg.ProduceRequest); ok {
			return batchOf(r).transactional() && (d.version >= 11) == knowsAbortable
		}
		return (d.version >= 4) == knowsAbortable
	}
}

// Offsets and epochs

func (d *kafkaDifference) listed() kmsg.ListOffsetsRequestTopicPartition {
	return d.sent().(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0]
}

func listsByTime(d *kafkaDifference) bool  { return d.listed().Timestamp >= 0 }
func listsLargest(d *kafkaDifference) bool { return d.listed().Timestamp == -3 }

// offsetWasDeleted reports whether a DeleteRecords has covered the offset that Apache names.
func offsetWasDeleted(d *kafkaDifference) bool {
	topic, partition := kafkaPartitionIn(d.steps[d.step].req)
	offset, _ := strconv.ParseInt(d.apache[d.beside("Offset")], 10, 64)
	return offset >= 0 && earlier(d, func(r *kmsg.DeleteRecordsRequest, _ int) bool {
		p := r.Topics[0].Partitions[0]
		return r.Topics[0].Topic == topic && p.Partition == partition && (p.Offset == -1 || p.Offset > offset)
	})
}

func currentEpochBelowNone(d *kafkaDifference) bool {
	if r, ok := d.sent().(*kmsg.OffsetForLeaderEpochRequest); ok {
		return r.Topics[0].Partitions[0].CurrentLeaderEpoch < -1
	}
	return d.listed().CurrentLeaderEpoch < -1
}

func soughtEpochBelowNone(d *kafkaDifference) bool {
	return d.sent().(*kmsg.OffsetForLeaderEpochRequest).Topics[0].Partitions[0].LeaderEpoch < -1
}

// Topics

func namesEmptyTopic(d *kafkaDifference) bool {
	topics := d.sent().(*kmsg.DescribeTopicPartitionsRequest).Topics
	return slices.ContainsFunc(topics, func(t kmsg.DescribeTopicPartitionsRequestTopic) bool { return t.Topic == "" })
}

func onlyValidates(d *kafkaDifference) bool { return d.sent().(*kmsg.CreateTopicsRequest).ValidateOnly }

func electsEverywhere(d *kafkaDifference) bool {
	return d.sent().(*kmsg.ElectLeadersRequest).Topics == nil
}

// Configurations

// configChange is a configuration that a request names in order to change it.
type configChange struct {
	resource kmsg.ConfigResourceType
	of       string // the resource's name
	name     string
	value    *string
}

func configChanges(req kmsg.Request) (changes []configChange) {
	switch r := req.(type) {
	case *kmsg.CreateTopicsRequest:
		for _, c := range r.Topics[0].Configs {
			changes = append(changes, configChange{kmsg.ConfigResourceTypeTopic, r.Topics[0].Topic, c.Name, c.Value})
		}
	case *kmsg.AlterConfigsRequest:
		for _, c := range r.Resources[0].Configs {
			changes = append(changes, configChange{r.Resources[0].ResourceType, r.Resources[0].ResourceName, c.Name, c.Value})
		}
	case *kmsg.IncrementalAlterConfigsRequest:
		for _, c := range r.Resources[0].Configs {
			changes = append(changes, configChange{r.Resources[0].ResourceType, r.Resources[0].ResourceName, c.Name, c.Value})
		}
	}
	return changes
}

// sets reports whether this request or an earlier one asks for that value of the configuration that differs, for its
// topic or for brokers. A topic that is being created has nothing from earlier topics of its name.
func (d *kafkaDifference) sets(value string) bool {
	for i, st := range d.steps {
		for _, c := range configChanges(st.req) {
			applies := c.resource == kmsg.ConfigResourceTypeBroker || c.of == d.element("Resources") || i == d.step
			if applies && c.name == d.element("Configs") && c.value != nil && *c.value == value {
				return true
			}
		}
	}
	return false
}

func isConfig(names ...string) condition {
	return func(d *kafkaDifference) bool { return slices.Contains(names, d.element("Configs")) }
}

// leftAtDefault covers a configuration that no request has set to Apache's value, or that is back at its default there.
func leftAtDefault(name string) condition {
	return both(isConfig(name), func(d *kafkaDifference) bool {
		return !d.sets(d.theirs) || d.apache[d.beside("Source")] == kmsg.ConfigSourceDefaultConfig.String()
	})
}

// valueWasNotSet covers a configuration whose value no request has asked for. Three values that sequences ask for are
// also defaults, and version 0 does not tell whether such a request still has an effect.
func valueWasNotSet(d *kafkaDifference) bool {
	value := d.apache[d.beside("Value")]
	defaults := map[string]string{"cleanup.policy": "delete", "compression.type": "producer", "min.insync.replicas": "1"}
	return !d.sets(value) || defaults[d.element("Configs")] == value
}

func brokersUnchanged(d *kafkaDifference) bool {
	return !earlier(d, func(r kmsg.Request, _ int) bool { return changesBrokers(r) })
}

func listsAllConfigs(d *kafkaDifference) bool {
	r, describes := d.sent().(*kmsg.DescribeConfigsRequest)
	return !describes || r.Resources[0].ResourceType == kmsg.ConfigResourceTypeTopic && r.Resources[0].ConfigNames == nil
}

func altersUnknownBrokerConfig(d *kafkaDifference) bool {
	return slices.ContainsFunc(configChanges(d.sent()), func(c configChange) bool {
		return c.resource == kmsg.ConfigResourceTypeBroker && c.name == "no.such"
	})
}

// Transactions

// afterFencing reports whether InitProducerId has aborted a transaction for each epoch that ours is ahead.
func afterFencing(d *kafkaDifference) bool { return d.aborts >= d.ahead() }

// namesStaleProducer reports whether InitProducerId names an id and epoch that may not be the current ones: it changes
// what its slot was given, another slot has used its transactional id, or its slot has used another.
func namesStaleProducer(d *kafkaDifference) bool {
	r := d.sent().(*kmsg.InitProducerIDRequest)
	if r.ProducerID == -1 || r.TransactionalID == nil {
		return false
	}
	return r.ProducerEpoch != kafkaLast || earlier(d, func(e *kmsg.InitProducerIDRequest, slot int) bool {
		sameSlot, sameID := slot == d.steps[d.step].slot, e.TransactionalID != nil && *e.TransactionalID == *r.TransactionalID
		return sameSlot != sameID
	})
}

// Groups

func fetchesAllOffsets(d *kafkaDifference) bool {
	r := d.sent().(*kmsg.OffsetFetchRequest)
	return r.Topics == nil && (len(r.Groups) == 0 || r.Groups[0].Topics == nil)
}

func staysInGroup(d *kafkaDifference) bool {
	epoch := d.sent().(*kmsg.ConsumerGroupHeartbeatRequest).MemberEpoch
	return epoch != -1 && epoch != -2
}

// repeatsStaticJoin reports whether a static member joins under the member id that it has joined with before.
func repeatsStaticJoin(d *kafkaDifference) bool {
	r := d.sent().(*kmsg.ConsumerGroupHeartbeatRequest)
	return r.MemberEpoch == 0 && r.InstanceID != nil && earlier(d, func(e *kmsg.ConsumerGroupHeartbeatRequest, _ int) bool {
		return e.MemberEpoch == 0 && e.Group == r.Group && e.MemberID == r.MemberID
	})
}

// groupHadHeartbeat covers a group that a member has joined (epoch 0) or left (epoch -1).
func groupHadHeartbeat(epoch int32) condition {
	return func(d *kafkaDifference) bool {
		return earlier(d, func(r *kmsg.ConsumerGroupHeartbeatRequest, _ int) bool {
			return r.Group == d.element("Groups") && r.MemberEpoch == epoch
		})
	}
}

// joinedWithoutRack reports whether the member has named a rack, and later joined without one.
func joinedWithoutRack(d *kafkaDifference) bool {
	named := false
	return earlier(d, func(r *kmsg.ConsumerGroupHeartbeatRequest, _ int) bool {
		if r.MemberID != d.element("Members") {
			return false
		}
		named = named || r.RackID != nil
		return named && r.MemberEpoch == 0 && r.RackID == nil
	})
}
