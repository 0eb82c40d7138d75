package kafkadiff

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// kafkaDiffRule allows a difference between the responses to the requests that it names.
type kafkaDiffRule struct {
	reason string // as internal/interop/README.md names it
	part   string // tells the rules of one reason apart

	// The requests.
	kinds        []kmsg.Key
	from, before int16     // versions; before 0: all later ones
	covers       condition // on the request and those before it; nil: every request of these kinds

	// The difference.
	fields       string    // ends of paths without the names of elements, parted by spaces; with a star: all that begin so
	ours, theirs string    // the values; "": anything
	when         condition // on the responses; nil: always

	old    bool // ours is what Apache Kafka 2.8 answers, as TestKafkaDiffOld sees
	seldom bool // it takes a race, several brokers or thousands of sequences
}

const codeInPartition = "Topics.Partitions.ErrorCode"

func kinds(keys ...kmsg.Key) []kmsg.Key { return keys }

var (
	showConfigs = kinds(kmsg.CreateTopics, kmsg.DescribeConfigs)
	showEpochs  = kinds(kmsg.InitProducerID, kmsg.EndTxn, kmsg.DescribeTransactions, kmsg.DescribeProducers, kmsg.Fetch)
	showMessage = kinds(kmsg.Produce, kmsg.Metadata, kmsg.FindCoordinator, kmsg.DescribeGroups, kmsg.CreateTopics, kmsg.DeleteTopics,
		kmsg.CreatePartitions, kmsg.DescribeConfigs, kmsg.AlterConfigs, kmsg.IncrementalAlterConfigs, kmsg.ElectLeaders,
		kmsg.DescribeCluster, kmsg.DescribeProducers, kmsg.DeleteGroups, kmsg.ConsumerGroupHeartbeat, kmsg.ConsumerGroupDescribe)
)

// kafkaDiffRules has the differences that are meant. Each rule needs an entry in kafkaPlants.
var kafkaDiffRules = []kafkaDiffRule{
	{reason: "versions", kinds: kinds(kmsg.ApiVersions), fields: "ApiKeys* SupportedFeatures* FinalizedFeatures*", when: noAPIEndsEarlier},
	{reason: "messages", part: "none", kinds: showMessage, fields: "ErrorMessage", ours: "null"},
	{reason: "messages", part: "ours", kinds: showMessage, fields: "ErrorMessage", theirs: "null", when: besideAnError},

	{
		reason: "cut batches", kinds: kinds(kmsg.Fetch), covers: limitIsReached,
		fields: "RecordBatches.rest", ours: "0 bytes", seldom: true,
	},
	{
		reason: "followers", kinds: kinds(kmsg.Fetch), from: 11, covers: toFollowerWithoutRack,
		fields: codeInPartition, ours: "6", when: theirsIn("0", "1"), seldom: true,
	},
	{
		reason: "deleted topics in sessions", kinds: kinds(kmsg.Fetch), from: 13, covers: both(continuesSession, topicWasDeleted),
		fields: codeInPartition, ours: "100", when: theirsIn("3", "103"), seldom: true,
	},
	{
		reason: "aborted transactions", kinds: kinds(kmsg.Fetch), covers: readsCommitted,
		fields: "AbortedTransactions", theirs: "there", when: beyondTheRecords, seldom: true,
	},

	{
		reason: "retried batches", kinds: kinds(kmsg.Produce), covers: producerWroteBefore,
		fields: "LogAppendTime", ours: "-1", theirs: "a record's time", seldom: true,
	},
	{
		reason: "unknown codecs", kinds: kinds(kmsg.Produce), covers: hasUnknownCodec,
		fields: codeInPartition, theirs: "-1", when: refusedAsMalformed,
	},
	{
		reason: "late retries", kinds: kinds(kmsg.Produce), before: 12, covers: afterLateRetry,
		fields: codeInPartition, ours: "0", theirs: "45", seldom: true,
	},

	{
		reason: "old offsets", kinds: kinds(kmsg.ListOffsets), before: 1, covers: listsByTime,
		fields: "OldStyleOffsets", when: oneOffsetAtMost, seldom: true,
	},
	{
		reason: "largest timestamp", part: "deleted", kinds: kinds(kmsg.ListOffsets), from: 7, covers: both(listsLargest, offsetWasDeleted),
		fields: "Offset Timestamp LeaderEpoch", seldom: true,
	},
	{
		reason: "largest timestamp", part: "clock", kinds: kinds(kmsg.ListOffsets), from: 7, covers: listsLargest,
		fields: "Offset", when: timeIsTheBrokers, seldom: true,
	},
	{
		reason: "negative epochs", part: "current", kinds: kinds(kmsg.ListOffsets, kmsg.OffsetForLeaderEpoch), covers: currentEpochBelowNone,
		fields: codeInPartition, theirs: "74",
	},
	{
		reason: "negative epochs", part: "end", kinds: kinds(kmsg.OffsetForLeaderEpoch), covers: soughtEpochBelowNone,
		fields: "EndOffset LeaderEpoch", ours: "-1",
	},

	{
		reason: "last in-sync replica", part: "eligible", kinds: kinds(kmsg.DescribeTopicPartitions), covers: sinceOutage,
		fields: "EligibleLeaderReplicas LastKnownELR", ours: "[]", seldom: true,
	},
	{
		reason: "last in-sync replica", part: "ISR", kinds: kinds(kmsg.Metadata, kmsg.DescribeTopicPartitions), covers: sinceOutage,
		fields: "ISR", theirs: "[]", when: oneReplicaWithoutLeader, seldom: true,
	},
	{
		reason: "topics without a name", kinds: kinds(kmsg.DescribeTopicPartitions), covers: namesEmptyTopic,
		fields: "Topics* NextCursor*", when: emptyTopicIsInvalid, seldom: true,
	},
	{
		reason: "validated topics", kinds: kinds(kmsg.CreateTopics), from: 7, covers: onlyValidates,
		fields: "Topics.TopicID", ours: "no id", theirs: "another id",
	},
	{
		reason: "elections everywhere", kinds: kinds(kmsg.ElectLeaders), covers: electsEverywhere,
		fields: "Topics", theirs: "there", when: topicHasNoPartitions,
	},

	{
		reason: "configurations", kinds: showConfigs, covers: listsAllConfigs,
		fields: "Configs", ours: "there", when: configIsDropped, old: true,
	},
	{
		reason: "configurations", part: "our own", kinds: showConfigs, covers: both(listsAllConfigs, isConfig("queue.dead.letter.sources", "queue.delete.finished")),
		fields: "Configs", ours: "there",
	},
	{
		reason: "configurations", part: "of Kafka 4.4", kinds: showConfigs, before: 1, // only 3.9 serves version 0
		covers: both(listsAllConfigs, configIsAdded), fields: "Configs", ours: "there",
	},
	{
		reason: "defaults of configurations", part: "segment.bytes", kinds: showConfigs, covers: leftAtDefault("segment.bytes"),
		fields: "Value", ours: "67108864", theirs: "1073741824",
	},
	{
		reason: "defaults of configurations", part: "flush.messages", kinds: showConfigs, covers: leftAtDefault("flush.messages"),
		fields: "Value", ours: "1", theirs: "9223372036854775807",
	},
	{
		reason: "defaults of configurations", part: "message.format.version", kinds: kinds(kmsg.DescribeConfigs), before: 1,
		covers: leftAtDefault("message.format.version"), fields: "Value", ours: "2.8-IV1", theirs: "3.0-IV1", old: true,
	},
	{
		reason: "defaults of configurations", part: "timestamps", kinds: showConfigs, covers: leftAtDefault("message.timestamp.after.max.ms"),
		fields: "Value", ours: "9223372036854775807", theirs: "3600000",
	},
	{
		reason: "defaults of configurations", part: "log.retention.ms", kinds: kinds(kmsg.DescribeConfigs), covers: leftAtDefault("log.retention.ms"),
		fields: "Value", ours: "604800000", theirs: "null",
	},
	{
		reason: "defaults of configurations", part: "min.insync.replicas", kinds: showConfigs, covers: leftAtDefault("min.insync.replicas"),
		fields: "Value", ours: "2", theirs: "1",
	},
	{
		reason: "defaults of configurations", part: "source", kinds: kinds(kmsg.CreateTopics), covers: both(isConfig("min.insync.replicas"), brokersUnchanged),
		fields: "Topics.Configs.Source", ours: "5", theirs: "3", seldom: true,
	},
	{
		reason: "default or not", kinds: kinds(kmsg.DescribeConfigs), before: 1, covers: valueWasNotSet,
		fields: "IsDefault", ours: "true", theirs: "false",
	},
	{
		reason: "unknown configurations of brokers", kinds: kinds(kmsg.AlterConfigs, kmsg.IncrementalAlterConfigs), covers: altersUnknownBrokerConfig,
		fields: "Resources.ErrorCode", ours: "42", theirs: "0", seldom: true,
	},

	{
		reason: "epochs after fencing", kinds: showEpochs, covers: afterFencing,
		fields: "ProducerEpoch", when: isAhead,
	},
	{
		reason: "zombies", kinds: kinds(kmsg.InitProducerID), from: 4, covers: namesStaleProducer,
		fields: "ErrorCode", ours: "90", theirs: "51", seldom: true,
	},
	{
		reason: "zombies", part: "version 3", kinds: kinds(kmsg.InitProducerID), from: 3, before: 4, covers: namesStaleProducer,
		fields: "ErrorCode", ours: "47", theirs: "51", seldom: true,
	},
	{
		reason: "abortable or not", part: "old", kinds: kinds(kmsg.Produce, kmsg.TxnOffsetCommit), covers: writesInTransaction(false),
		fields: codeInPartition, ours: "48", theirs: "120", seldom: true,
	},
	{
		reason: "abortable or not", part: "new", kinds: kinds(kmsg.Produce, kmsg.TxnOffsetCommit), covers: writesInTransaction(true),
		fields: codeInPartition, ours: "120", theirs: "48", seldom: true,
	},

	{
		reason: "deleted topics", kinds: kinds(kmsg.OffsetFetch), covers: both(fetchesAllOffsets, topicWasDeleted),
		fields: "Topics", ours: "there", seldom: true,
	},
	{
		reason: "static members that join twice", kinds: kinds(kmsg.ConsumerGroupHeartbeat), covers: repeatsStaticJoin,
		fields: "ErrorCode", ours: "0", theirs: "111", seldom: true,
	},
	{
		reason: "first epoch of a group", part: "heartbeat", kinds: kinds(kmsg.ConsumerGroupHeartbeat), covers: staysInGroup,
		fields: "MemberEpoch", when: oneBehind,
	},
	{
		reason: "first epoch of a group", part: "describe", kinds: kinds(kmsg.ConsumerGroupDescribe), covers: groupHadHeartbeat(0),
		fields: "MemberEpoch Epoch AssignmentEpoch", when: oneBehind,
	},
	{
		reason: "empty groups", kinds: kinds(kmsg.ConsumerGroupDescribe), covers: groupHadHeartbeat(-1),
		fields: "AssignmentEpoch", when: emptyGroupCaughtUp, seldom: true,
	},
	{
		reason: "members that join again", kinds: kinds(kmsg.ConsumerGroupDescribe), covers: joinedWithoutRack,
		fields: "RackID", ours: "null", seldom: true,
	},
}

// name identifies the rule.
func (r *kafkaDiffRule) name() string { return strings.TrimSuffix(r.reason+": "+r.part, ": ") }

func (r *kafkaDiffRule) String() string {
	any := "anything"
	return fmt.Sprintf("%s (%s: %s here, %s there)", r.name(), r.fields, cmp.Or(r.ours, any), cmp.Or(r.theirs, any))
}

// TestKafkaDiffRules looks whether what is allowed has its reason in the document, and whether what is left to other tests has them.
func TestKafkaDiffRules(t *testing.T) {
	text, err := os.ReadFile(harness.Root + "/internal/interop/README.md")
	require.NoError(t, err)
	for _, r := range kafkaDiffRules {
		require.True(t, strings.Contains(string(text), "\n| "+r.reason+" |"), "no row %q in internal/interop/README.md", r.reason)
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
		if r := &kafkaDiffRules[i]; r.excuses(d, all) {
			return r
		}
	}
	return nil
}

// excuses reports whether the rule matches d, or the error code of an element that d is a part of.
func (r *kafkaDiffRule) excuses(d *kafkaDifference, all []kafkaDifference) bool {
	return r.matches(d) || slices.ContainsFunc(all, func(x kafkaDifference) bool {
		at, isCode := strings.CutSuffix(x.path, "ErrorCode")
		return isCode && strings.HasPrefix(d.path, at) && r.matches(&x)
	})
}

func (r *kafkaDiffRule) matches(d *kafkaDifference) bool {
	isField := func(field string) bool {
		if all, ok := strings.CutSuffix(field, "*"); ok {
			return strings.HasPrefix(d.field(), all)
		}
		return strings.HasSuffix("."+d.field(), "."+field)
	}
	return slices.Contains(r.kinds, kmsg.Key(d.steps[d.step].req.Key())) && d.version >= r.from && (r.before == 0 || d.version < r.before) &&
		slices.ContainsFunc(strings.Fields(r.fields), isField) && (r.ours == "" || r.ours == d.ours) && (r.theirs == "" || r.theirs == d.theirs) &&
		(r.covers == nil || r.covers(d)) && (r.when == nil || r.when(d))
}
