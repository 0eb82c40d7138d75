package kafkadiff

import (
	"slices"
	"strconv"
	"strings"
)

// This file has the conditions that rules put on responses.

// beside returns the path of another field of the element that differs.
func (d *kafkaDifference) beside(field string) string {
	return d.path[:strings.LastIndex(d.path, ".")+1] + field
}

// ahead is by how much our number is greater.
func (d *kafkaDifference) ahead() int {
	ours, _ := strconv.Atoi(d.ours)
	theirs, _ := strconv.Atoi(d.theirs)
	return ours - theirs
}

func theirsIn(values ...string) condition {
	return func(d *kafkaDifference) bool { return slices.Contains(values, d.theirs) }
}

func noAPIEndsEarlier(d *kafkaDifference) bool {
	return d.field() != "ApiKeys.MaxVersion" || d.ahead() > 0
}

func besideAnError(d *kafkaDifference) bool { return d.apache[d.beside("ErrorCode")] != "0" }

// beyondTheRecords reports whether an aborted transaction begins after the last batch of the response.
func beyondTheRecords(d *kafkaDifference) bool {
	first, _ := strconv.Atoi(d.apache[d.path+".FirstOffset"])
	for path, value := range d.apache {
		if at, _ := strconv.Atoi(value); strings.Contains(path, "RecordBatches") && strings.HasSuffix(path, ".FirstOffset") && at >= first {
			return false
		}
	}
	return true
}

// refusedAsMalformed reports whether ours names the codec, or a second defect that sequences draw and that it finds
// first: checksum, size, acks, or a second batch.
func refusedAsMalformed(d *kafkaDifference) bool {
	return slices.Contains([]string{"76", "2", "10", "21", "87"}, d.ours)
}

func oneOffsetAtMost(d *kafkaDifference) bool { return !strings.Contains(d.ours, " ") }

// timeIsTheBrokers reports whether the broker gave the timestamp: whether two appends share a millisecond is chance.
func timeIsTheBrokers(d *kafkaDifference) bool { return d.apache[d.beside("Timestamp")] == "now" }

func oneReplicaWithoutLeader(d *kafkaDifference) bool {
	return d.apache[d.beside("Leader")]+d.apache[d.beside("LeaderID")] == "-1" && !strings.Contains(d.ours, " ")
}

func emptyTopicIsInvalid(d *kafkaDifference) bool {
	return d.apache["Topics[].ErrorCode"] == "-1" && d.answer["Topics[].ErrorCode"] == "17"
}

func topicHasNoPartitions(d *kafkaDifference) bool {
	for path := range d.apache {
		if strings.HasPrefix(path, d.path+".Partitions[") {
			return false
		}
	}
	return true
}

// The configurations of topics that came after Kafka 3.9, and those that Kafka 4 has dropped.
var (
	addedConfigs   = strings.Fields("errors.deadletterqueue.group.enable max.decompressed.message.bytes remote.copy.lag.bytes remote.copy.lag.ms")
	droppedConfigs = strings.Fields("message.downconversion.enable message.format.version message.timestamp.difference.max.ms")
)

func configIsAdded(d *kafkaDifference) bool {
	return slices.Contains(addedConfigs, d.element("Configs"))
}

func configIsDropped(d *kafkaDifference) bool {
	return slices.Contains(droppedConfigs, d.element("Configs"))
}

func isAhead(d *kafkaDifference) bool   { return d.ahead() > 0 }
func oneBehind(d *kafkaDifference) bool { return d.ahead() == -1 }

func emptyGroupCaughtUp(d *kafkaDifference) bool {
	return d.apache[d.beside("State")] == "Empty" && d.ours == d.answer[d.beside("Epoch")]
}
