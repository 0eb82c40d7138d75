package kafkadiff

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// kafkaDiffRule allows a difference.
type kafkaDiffRule struct {
	api      string // "": every one
	from, to int16  // versions; to 0: all
	field    string // without the names of elements; with a star at its end: all that begin so
	// ours and theirs are what was answered; "": anything.
	ours, theirs string
	when         func(d *kafkaDifference) bool // nil: always
	old          bool                          // ours is what Apache Kafka 2.8 answers, as TestKafkaDiffOld sees
	seldom       bool                          // it takes a race, several brokers or thousands of sequences
	reason       string                        // as mq/DESIGN.md names it
}

const codeInPartition = "Topics.Partitions.ErrorCode"

var kafkaDiffRules = []kafkaDiffRule{
	{api: "ApiVersions", field: "ApiKeys*", reason: "versions"},
	{api: "ApiVersions", field: "SupportedFeatures*", reason: "versions"},
	{api: "ApiVersions", field: "FinalizedFeatures*", reason: "versions"},
	{field: "ErrorMessage", reason: "messages"},
	{api: "Fetch", field: "RecordBatches.rest", ours: "0 bytes", seldom: true, reason: "cut batches"},
	{api: "Fetch", from: 11, field: codeInPartition, ours: "6", theirs: "0", seldom: true, reason: "followers"},
	{api: "Fetch", from: 11, field: codeInPartition, ours: "6", theirs: "1", when: func(d *kafkaDifference) bool { return d.steps[d.step].broker != 0 }, seldom: true, reason: "followers"},
	{api: "DescribeTopicPartitions", field: "EligibleLeaderReplicas", ours: "[]", seldom: true, reason: "last in-sync replica"},
	{api: "DescribeTopicPartitions", field: "LastKnownELR", ours: "[]", seldom: true, reason: "last in-sync replica"},
	{field: "Topics.Partitions.ISR", theirs: "[]", seldom: true, reason: "last in-sync replica"},
	{api: "CreateTopics", from: 7, to: 7, field: "Topics.TopicID", ours: "no id", theirs: "another id", reason: "validated topics"},
	{api: "Produce", field: "LogAppendTime", ours: "-1", theirs: "a record's time", seldom: true, reason: "retried batches"},
	{api: "Produce", field: codeInPartition, theirs: "-1", reason: "unknown codecs"},
	{field: "Topics.Configs", old: true, reason: "configurations"},
	{field: "Resources.Configs", old: true, reason: "configurations"},
	{field: "Value", ours: "67108864", theirs: "1073741824", reason: "defaults of configurations"},                                    // segment.bytes
	{field: "Value", ours: "1", theirs: "9223372036854775807", reason: "defaults of configurations"},                                  // flush.messages
	{api: "CreateTopics", field: "Topics.Configs.Source", ours: "5", theirs: "3", seldom: true, reason: "defaults of configurations"}, // min.insync.replicas
	{api: "DescribeConfigs", to: 0, field: "Value", ours: "2.8-IV1", theirs: "3.0-IV1", old: true, reason: "defaults of configurations"},
	{api: "DescribeConfigs", field: "IsDefault", ours: "true", theirs: "false", reason: "default or not"},
	{api: "DescribeConfigs", field: "Value", ours: "604800000", theirs: "null", reason: "defaults of configurations"}, // log.retention.ms of a broker
	{field: "Value", ours: "2", theirs: "1", reason: "defaults of configurations"},                                    // min.insync.replicas
	{field: "Resources.ErrorCode", ours: "42", theirs: "0", seldom: true, reason: "unknown configurations of brokers"},
	{api: "ElectLeaders", field: "Topics", theirs: "there", reason: "elections everywhere"},

	{api: "ListOffsets", field: "Topics.Partitions.OldStyleOffsets*", when: byTime, seldom: true, reason: "old offsets"},
	{api: "ListOffsets", field: codeInPartition, theirs: "74", reason: "negative epochs"},
	{api: "OffsetForLeaderEpoch", field: codeInPartition, theirs: "74", reason: "negative epochs"},
	{api: "OffsetForLeaderEpoch", field: "Topics.Partitions.EndOffset", ours: "-1", theirs: "0", reason: "negative epochs"},
	{api: "OffsetForLeaderEpoch", field: "Topics.Partitions.LeaderEpoch", ours: "-1", theirs: "-2", reason: "negative epochs"},

	{api: "OffsetFetch", field: "Topics", ours: "there", seldom: true, reason: "deleted topics"},

	{api: "Fetch", from: 13, field: codeInPartition, ours: "100", theirs: "3", when: inSession, seldom: true, reason: "deleted topics in sessions"},
	{api: "Fetch", from: 13, field: codeInPartition, ours: "100", theirs: "103", when: inSession, seldom: true, reason: "deleted topics in sessions"},
	{api: "ListOffsets", from: 7, field: "Topics.Partitions.*", when: largestMayBeDeleted, seldom: true, reason: "largest timestamp"},
	{api: "ConsumerGroupDescribe", field: "AssignmentEpoch", when: emptyGroup, seldom: true, reason: "empty groups"},
	{api: "DescribeTopicPartitions", when: func(d *kafkaDifference) bool { return d.apache["Topics[].ErrorCode"] == "-1" }, seldom: true, reason: "topics without a name"},
	{api: "ListOffsets", from: 7, field: "Topics.Partitions.Offset", when: largestIsTheClock, seldom: true, reason: "largest timestamp"},
	{api: "Produce", to: 11, field: codeInPartition, ours: "0", theirs: "45", when: afterLateRetry, seldom: true, reason: "late retries"},
	{api: "ConsumerGroupDescribe", field: "RackID", ours: "null", when: joinedWithoutRack, seldom: true, reason: "members that join again"},
	{api: "Fetch", field: "AbortedTransactions", theirs: "there", when: beyondTheRecords, seldom: true, reason: "aborted transactions"},
	{field: "ProducerEpoch", when: func(d *kafkaDifference) bool { return d.aborted && d.ahead() > 0 }, reason: "epochs after fencing"},
	{api: "InitProducerID", from: 4, field: "ErrorCode", ours: "90", theirs: "51", seldom: true, reason: "zombies"},
	{api: "InitProducerID", from: 3, to: 3, field: "ErrorCode", ours: "47", theirs: "51", seldom: true, reason: "zombies"},
	{field: codeInPartition, ours: "48", theirs: "120", seldom: true, reason: "abortable or not"},
	{field: codeInPartition, ours: "120", theirs: "48", seldom: true, reason: "abortable or not"},
	{api: "ConsumerGroupHeartbeat", field: "ErrorCode", ours: "0", theirs: "111", seldom: true, reason: "static members that join twice"},
	{api: "ConsumerGroupHeartbeat", field: "MemberEpoch", when: oneBehind, reason: "first epoch of a group"},
	{api: "ConsumerGroupDescribe", field: "MemberEpoch", when: oneBehind, reason: "first epoch of a group"},
	{api: "ConsumerGroupDescribe", field: "Epoch", when: oneBehind, reason: "first epoch of a group"},
	{api: "ConsumerGroupDescribe", field: "AssignmentEpoch", when: oneBehind, reason: "first epoch of a group"},
}

// ahead is by how much our number is greater.
func (d *kafkaDifference) ahead() int {
	ours, _ := strconv.Atoi(d.ours)
	theirs, _ := strconv.Atoi(d.theirs)
	return ours - theirs
}

func inSession(d *kafkaDifference) bool { return d.apache["SessionID"] == "a session" }

func emptyGroup(d *kafkaDifference) bool {
	return d.apache[strings.TrimSuffix(d.path, "AssignmentEpoch")+"State"] == "Empty"
}

// largestMayBeDeleted says that Apache has answered a question for the largest timestamp with an offset that DeleteRecords has covered.
func largestMayBeDeleted(d *kafkaDifference) bool {
	asked := d.steps[d.step].req.(*kmsg.ListOffsetsRequest).Topics[0]
	offset, _ := strconv.ParseInt(d.apache[d.path[:strings.LastIndex(d.path, ".")]+".Offset"], 10, 64)
	return asked.Partitions[0].Timestamp == -3 && offset >= 0 && slices.ContainsFunc(d.steps, func(st kafkaStep) bool {
		del, ok := st.req.(*kmsg.DeleteRecordsRequest)
		if !ok || del.Topics[0].Topic != asked.Topic {
			return false
		}
		p := del.Topics[0].Partitions[0]
		return p.Partition == asked.Partitions[0].Partition && (p.Offset == -1 || p.Offset > offset)
	})
}

// largestIsTheClock says that the broker has given the largest timestamp itself: whether two appends fall into one millisecond is chance.
func largestIsTheClock(d *kafkaDifference) bool {
	asked := d.steps[d.step].req.(*kmsg.ListOffsetsRequest).Topics[0]
	return asked.Partitions[0].Timestamp == -3 && d.apache[strings.TrimSuffix(d.path, "Offset")+"Timestamp"] == "now"
}

// afterLateRetry says that a batch has the sequence that is next, and its producer has sent an earlier one to the partition again before.
func afterLateRetry(d *kafkaDifference) bool {
	last := d.steps[d.step]
	topic, partition := kafkaPartitionIn(last.req)
	has := func(st kafkaStep, sequence int32) bool {
		r, ok := st.req.(*kmsg.ProduceRequest)
		if !ok || r.TransactionID == nil || st.slot != last.slot || r.Topics[0].Topic != topic {
			return false
		}
		p := r.Topics[0].Partitions[0]
		return p.Partition == partition && int32(binary.BigEndian.Uint32(p.Records[batchSequenceAt:])) == sequence
	}
	return has(last, kafkaLast) && slices.ContainsFunc(d.steps, func(st kafkaStep) bool { return has(st, kafkaLast-1) })
}

// joinedWithoutRack says that the member has named a rack, and later joined without one.
func joinedWithoutRack(d *kafkaDifference) bool {
	named := false
	return slices.ContainsFunc(d.steps, func(st kafkaStep) bool {
		r, ok := st.req.(*kmsg.ConsumerGroupHeartbeatRequest)
		if !ok || !strings.Contains(d.path, r.MemberID) {
			return false
		}
		named = named || r.RackID != nil
		return named && r.MemberEpoch == 0 && r.RackID == nil
	})
}

// beyondTheRecords says that an aborted transaction begins after the last batch of the answer.
func beyondTheRecords(d *kafkaDifference) bool {
	first, _ := strconv.Atoi(d.apache[d.path+".FirstOffset"])
	for path, value := range d.apache {
		if at, _ := strconv.Atoi(value); strings.Contains(path, "RecordBatches") && strings.HasSuffix(path, ".FirstOffset") && at >= first {
			return false
		}
	}
	return true
}

func oneBehind(d *kafkaDifference) bool { return d.ahead() == -1 }

func (r *kafkaDiffRule) String() string {
	any := "anything"
	return fmt.Sprintf("%s %s: %s here, %s there: %s", cmp.Or(r.api, "every request"), cmp.Or(r.field, any), cmp.Or(r.ours, any), cmp.Or(r.theirs, any), r.reason)
}

// TestKafkaDiffRules looks whether what is allowed has its reason in the document, and whether what is left to other tests has them.
func TestKafkaDiffRules(t *testing.T) {
	text, err := os.ReadFile(harness.Root + "/mq/DESIGN.md")
	require.NoError(t, err)
	for _, r := range kafkaDiffRules {
		require.True(t, strings.Contains(string(text), "\n| "+r.reason+" |"), "no row %q in mq/DESIGN.md", r.reason)
	}
	files, err := filepath.Glob("../*/*_test.go")
	require.NoError(t, err)
	for key, test := range kafkaJudgedElsewhere {
		name, _, _ := strings.Cut(test, "/")
		require.True(t, slices.ContainsFunc(files, func(file string) bool {
			source, _ := os.ReadFile(file)
			return strings.Contains(string(source), "\nfunc "+name+"(")
		}), "%s is left to %s, which is not there", key.Name(), test)
	}
}

// allowed finds the rule for a difference, or for the error code beside it.
func (d *kafkaDifference) allowed(all []kafkaDifference) *kafkaDiffRule {
	for i := range kafkaDiffRules {
		r := &kafkaDiffRules[i]
		if r.matches(d) {
			return r
		}
		for _, x := range all {
			at, isCode := strings.CutSuffix(x.path, "ErrorCode")
			if isCode && strings.HasPrefix(d.path, at) && r.matches(&x) {
				return r
			}
		}
	}
	return nil
}

func (r *kafkaDiffRule) matches(d *kafkaDifference) bool {
	if r.api != "" && r.api != d.api || d.version < r.from || r.to > 0 && d.version > r.to ||
		r.ours != "" && r.ours != d.ours || r.theirs != "" && r.theirs != d.theirs || r.when != nil && !r.when(d) {
		return false
	}
	if all, ok := strings.CutSuffix(r.field, "*"); ok {
		return strings.HasPrefix(d.field(), all)
	}
	return r.field == "" || r.field == d.field() || strings.HasSuffix(d.field(), "."+r.field)
}

func byTime(d *kafkaDifference) bool {
	return d.steps[d.step].req.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp >= 0
}
