package kafkadiff

import (
	"maps"

	"github.com/twmb/franz-go/pkg/kmsg"
)

const inPartition = "Topics[§a].Partitions[0]."

type faults = map[string]plant

// kafkaPlants returns the plants of each of kafkaDiffRules, by the rule's name.
func kafkaPlants() map[string]rulePlants {
	all := map[string]rulePlants{}
	for _, some := range []map[string]rulePlants{generalPlants(), fetchPlants(), producePlants(), offsetPlants(), topicPlants(), configPlants(), txnPlants(), groupPlants()} {
		maps.Copy(all, some)
	}
	return all
}

func generalPlants() map[string]rulePlants {
	versions := differ("ApiKeys[1].MinVersion", "0", "4").to(3, kafkaApiVersions())
	message := differ("Topics[§a].ErrorMessage", "null", "a message").to(5, kafkaCreate("§a", 0, 1)).with(kafkaFields{"Topics[§a].ErrorCode": "37"})
	ours := message.says("a message", "null")
	return map[string]rulePlants{
		"versions": {versions, faults{
			"an API ends earlier": versions.at("ApiKeys[1].MaxVersion").says("12", "18"),
			"an error":            versions.at("ErrorCode").says("35", "0"),
		}},
		"messages: none": {message, faults{"another code": message.at("Topics[§a].ErrorCode").says("42", "37")}},
		"messages: ours": {ours, faults{"a message with a success": ours.with(kafkaFields{"Topics[§a].ErrorCode": "0"})}},
	}
}

func fetchPlants() map[string]rulePlants {
	fetch := kafkaFetch("§a", 0, 0)
	limited := kafkaFetch("§a", 0, 0, func(_ *kmsg.FetchRequest, p *kmsg.FetchRequestTopicPartition) { p.PartitionMaxBytes = 100 })
	inRack := kafkaFetch("§a", 0, 0, func(r *kmsg.FetchRequest, _ *kmsg.FetchRequestTopicPartition) { r.Rack = "rack2" })
	inSession := kafkaInSession(kafkaLast, "§a", 0, 0)

	cut := differ(inPartition+"RecordBatches.rest", "0 bytes", "29 bytes").to(11, limited).with(kafkaFields{inPartition + "RecordBatches[0].Length": "59"})
	follower := differ(inPartition+"ErrorCode", "6", "0").to(11, fetch).routed(kafkaRoute{pastLeader: true})
	deleted := differ("Topics[id 0 of §a].Partitions[0].ErrorCode", "100", "3").to(13, kafkaDelete("§a"), inSession)
	const first = inPartition + "AbortedTransactions[producer 8.0]"
	records := func(abortedFrom string) kafkaFields {
		return kafkaFields{first + ".FirstOffset": abortedFrom, inPartition + "RecordBatches[4].FirstOffset": "4"}
	}
	aborted := differ(first, "", "there").to(11, kafkaFetchCommitted("§a", 0, 0)).with(records("5"))
	return map[string]rulePlants{
		"cut batches": {cut, faults{
			"no limit is reached": cut.to(11, fetch),
			"a batch is missing":  cut.at(inPartition+"RecordBatches[1].FirstOffset").says("", "1"),
		}},
		"followers": {follower, faults{
			"the leader refuses":                 follower.routed(kafkaRoute{}),
			"a consumer in its rack is refused":  follower.to(11, inRack),
			"an unknown partition has no leader": follower.says("6", "3"),
		}},
		"deleted topics in sessions": {deleted, faults{
			"another topic was deleted": deleted.to(13, kafkaDelete("§b"), inSession),
			"without a session":         deleted.to(13, kafkaDelete("§a"), fetch),
			"the topic is still served": deleted.says("100", "0"),
		}},
		"aborted transactions": {aborted, faults{
			"its records are in the response": aborted.with(records("4")),
			"read_uncommitted":                aborted.to(11, fetch),
		}},
	}
}

func producePlants() map[string]rulePlants {
	produce := func(b kafkaBatch) kmsg.Request { b.records = 1; return kafkaProduce(-1, "§a", 0, b.bytes()) }
	plain, idempotent := produce(kafkaBatch{}), produce(kafkaBatch{pid: -100})
	x := kafkaTxnOf(kafkaTxnSlot)
	again, next := x.produce("§a", 0, kafkaLast-1), x.produce("§a", 0, kafkaLast)

	retried := differ(inPartition+"LogAppendTime", "-1", "a record's time").to(8, idempotent, idempotent)
	codec := differ(inPartition+"ErrorCode", "76", "-1").to(8, produce(kafkaBatch{attributes: 5}))
	late := differ(inPartition+"ErrorCode", "0", "45").to(11, again, next)
	return map[string]rulePlants{
		"retried batches": {retried, faults{
			"a producer's first batch": retried.to(8, idempotent),
			"no producer id":           retried.to(8, plain, plain),
		}},
		"unknown codecs": {codec, faults{
			"zstd is refused":       codec.to(8, produce(kafkaBatch{attributes: 4})),
			"the batch is appended": codec.says("0", "-1"),
		}},
		"late retries": {late, faults{
			"no retry before":          late.to(11, next, next),
			"a gap in the sequence":    late.to(11, again, x.produce("§a", 0, kafkaLast+1)),
			"a retry on another topic": late.to(11, x.produce("§b", 0, kafkaLast-1), next),
		}},
	}
}

func offsetPlants() map[string]rulePlants {
	list := func(timestamp int64, epoch int32) kmsg.Request { return kafkaListOffsets("§a", 0, timestamp, epoch) }
	old := differ(inPartition+"OldStyleOffsets", "[2]", "[0]").to(0, list(kafkaTime, -1))
	deleted := differ(inPartition+"Offset", "4", "1").to(7, kafkaDeleteRecords("§a", 0, 2), list(-3, -1))
	clock := differ(inPartition+"Offset", "4", "1").to(7, list(-3, -1)).with(kafkaFields{inPartition + "Timestamp": "now"})
	current := differ(inPartition+"ErrorCode", "0", "74").to(5, list(-1, -2))
	end := differ(inPartition+"EndOffset", "-1", "0").to(3, kafkaLeaderEpoch("§a", 0, -1, -2))
	return map[string]rulePlants{
		"old offsets": {old, faults{
			"a wrong log end offset": old.to(0, list(-1, -1)),
			"two offsets":            old.says("[2 0]", "[0]"),
		}},
		"largest timestamp: deleted": {deleted, faults{
			"Apache's record is still there": deleted.says("4", "2"),
			"a wrong log end offset":         deleted.to(7, kafkaDeleteRecords("§a", 0, 2), list(-1, -1)),
			"an error":                       deleted.at(inPartition+"ErrorCode").says("1", "0").with(kafkaFields{inPartition + "Offset": "1"}),
		}},
		"largest timestamp: clock": {clock, faults{
			"the producer gave the times": clock.with(nil),
			"a search by time":            clock.to(7, list(kafkaTime, -1)),
		}},
		"negative epochs: current": {current, faults{
			"ListOffsets serves a stale leader epoch":          current.to(5, list(-1, 0)),
			"OffsetForLeaderEpoch serves a stale leader epoch": current.to(3, kafkaLeaderEpoch("§a", 0, 0, 0)),
			"a version that sends no epoch":                    current.inVersion(3),
		}},
		"negative epochs: end": {end, faults{"the end of epoch 0 is unknown": end.to(3, kafkaLeaderEpoch("§a", 0, -1, 0))}},
	}
}

func topicPlants() map[string]rulePlants {
	outage := kafkaRoute{sinceOutage: true}
	validate := kafkaCreate("§a", 1, 1)
	validate.ValidateOnly = true
	eligible := differ(inPartition+"EligibleLeaderReplicas", "[]", "[2]").to(0, kafkaDescribeTopics(9, "§a")).routed(outage)
	isr := differ(inPartition+"ISR", "[2]", "[]").to(9, kafkaMetadata("§a")).routed(outage).with(kafkaFields{inPartition + "Leader": "-1"})
	unnamed := differ("Topics[].ErrorCode", "17", "-1").to(0, kafkaDescribeTopics(9, "", "§a"))
	validated := differ("Topics[§a].TopicID", "no id", "another id").to(7, validate)
	elections := differ("Topics[§a]", "", "there").to(2, kafkaElect(0, ""))
	return map[string]rulePlants{
		"last in-sync replica: eligible": {eligible, faults{"no broker was down": eligible.routed(kafkaRoute{})}},
		"last in-sync replica: ISR": {isr, faults{
			"no broker was down":      isr.routed(kafkaRoute{}),
			"two dead replicas":       isr.says("[2 3]", "[]"),
			"a partition that is led": isr.with(kafkaFields{inPartition + "Leader": "1"}),
		}},
		"topics without a name": {unnamed, faults{
			"all topics have names":    unnamed.to(0, kafkaDescribeTopics(9, "§a")),
			"the empty name is served": unnamed.says("0", "-1"),
		}},
		"validated topics": {validated, faults{"a created topic has no id": validated.to(7, kafkaCreate("§a", 1, 1))}},
		"elections everywhere": {elections, faults{
			"a topic that was named is left out": elections.to(2, kafkaElect(0, "§a", 0)),
			"an election is left out":            elections.with(kafkaFields{"Topics[§a].Partitions[0]": "there"}),
		}},
	}
}

func configPlants() map[string]rulePlants {
	const topic, broker = kmsg.ConfigResourceTypeTopic, kmsg.ConfigResourceTypeBroker
	in := func(config string) string { return "Resources[§a].Configs[" + config + "]" }
	describe := kafkaDescribeConfigs(topic, "§a", false)
	byDefault := func(version int16, config, ours, theirs string) rulePlants {
		own := differ(in(config)+".Value", ours, theirs).to(version, describe)
		return rulePlants{own, faults{
			"a value that was set is ignored": own.to(version, kafkaAlterConfigs(topic, "§a", false, config, theirs), describe),
			"a new topic's value is ignored":  own.at("Topics[§a].Configs["+config+"].Value").to(5, kafkaCreate("§a", 1, 1, config, theirs)),
			"another configuration":           own.at(in("retention.ms") + ".Value"),
		}}
	}
	dropped := differ(in("message.format.version"), "there", "").to(4, describe)
	ours := differ(in("queue.dead.letter.sources"), "there", "").to(4, describe)
	newer := ours.at(in("errors.deadletterqueue.group.enable")).inVersion(0)
	source := differ("Topics[§a].Configs[min.insync.replicas].Source", "5", "3").to(5, kafkaCreate("§a", 1, 1))
	isDefault := differ(in("retention.ms")+".IsDefault", "true", "false").to(0, describe).with(kafkaFields{in("retention.ms") + ".Value": "100"})
	unknown := differ("Resources[1].ErrorCode", "42", "0").to(1, kafkaAlterConfigs(broker, "1", false, "no.such", "1"))
	return map[string]rulePlants{
		"configurations": {dropped, faults{
			"a key of Kafka 4 is missing": dropped.at(in("remote.storage.enable")).says("", "there"),
			"one too many":                dropped.at(in("no.such")),
			"a list of names":             dropped.to(4, kafkaDescribeConfigs(topic, "§a", false, "retention.ms")),
		}},
		"configurations: our own": {ours, faults{
			"a list of names": ours.to(4, kafkaDescribeConfigs(topic, "§a", false, "retention.ms")),
		}},
		"configurations: of Kafka 4.4":                       {newer, faults{"one too many": newer.at(in("no.such"))}},
		"defaults of configurations: segment.bytes":          byDefault(4, "segment.bytes", "67108864", "1073741824"),
		"defaults of configurations: flush.messages":         byDefault(4, "flush.messages", "1", "9223372036854775807"),
		"defaults of configurations: message.format.version": byDefault(0, "message.format.version", "2.8-IV1", "3.0-IV1"),
		"defaults of configurations: timestamps":             byDefault(4, "message.timestamp.after.max.ms", "9223372036854775807", "3600000"),
		"defaults of configurations: log.retention.ms":       byDefault(4, "log.retention.ms", "604800000", "null"),
		"defaults of configurations: min.insync.replicas":    byDefault(4, "min.insync.replicas", "2", "1"),
		"defaults of configurations: source": {source, faults{
			"the cluster's setting is ignored": source.to(5, kafkaAlterConfigs(broker, "", false, "min.insync.replicas", "1"), kafkaCreate("§a", 1, 1)),
			"another configuration":            source.at("Topics[§a].Configs[retention.ms].Source"),
		}},
		"default or not": {isDefault, faults{
			"a value that was set": isDefault.to(0, kafkaCreate("§a", 1, 1, "retention.ms", "100"), describe),
		}},
		"unknown configurations of brokers": {unknown, faults{
			"a known one is refused": unknown.to(1, kafkaAlterConfigs(broker, "1", false, "log.retention.ms", "1")),
			"a topic's is refused":   unknown.to(1, kafkaAlterConfigs(topic, "§a", false, "no.such", "1")),
		}},
	}
}

func txnPlants() map[string]rulePlants {
	x, first := kafkaTxnOf(kafkaTxnSlot), kafkaInitTxns("§t")
	again := func(epoch int16) kmsg.Request {
		r := kafkaInitTxns(x.id)
		r.ProducerID, r.ProducerEpoch = x.producer, epoch
		return r
	}
	zombie := func(version int16, code string) rulePlants {
		own := differ("ErrorCode", code, "51").to(version, first, again(kafkaLast-1))
		return rulePlants{own, faults{
			"the current producer is fenced": own.to(version, first, again(kafkaLast)),
			"a successor is fenced":          own.to(version, first, first),
		}}
	}
	epoch := differ("ProducerEpoch", "2", "1").to(5, first, first).aborted(1)
	write, commit := x.produce("§a", 0, kafkaLast), x.commitOffset("§g", "§a", 0, 1)
	old := differ(inPartition+"ErrorCode", "48", "120").to(10, write)
	abortable := old.says("120", "48").inVersion(11)
	return map[string]rulePlants{
		"epochs after fencing": {epoch, faults{
			"nothing was aborted": epoch.aborted(0),
			"two epochs ahead":    epoch.says("3", "1"),
			"the epoch stays":     epoch.says("0", "1"),
		}},
		"zombies":            zombie(4, "90"),
		"zombies: version 3": zombie(3, "47"),
		"abortable or not: old": {old, faults{
			"Produce 11 knows the code":        old.inVersion(11),
			"TxnOffsetCommit 4 knows the code": old.to(4, commit),
		}},
		"abortable or not: new": {abortable, faults{
			"Produce 10 lacks the code":        abortable.inVersion(10),
			"TxnOffsetCommit 3 lacks the code": abortable.to(3, commit),
			"no transaction":                   abortable.to(11, kafkaProduce(-1, "§a", 0, kafkaBatch{records: 1}.bytes())),
		}},
	}
}

func groupPlants() map[string]rulePlants {
	const slot, group = kafkaConsumerSlot, "Groups[§k]."
	join, leave := kafkaBeatJoins(slot, "§a"), kafkaBeat(slot, -1)
	static, rival, inRack := kafkaBeatJoins(slot, "§a"), kafkaBeatJoins(slot+1, "§a"), kafkaBeatJoins(slot, "§a")
	static.InstanceID, rival.InstanceID, inRack.RackID = new("§i"), new("§i"), new("east")
	describe := &kmsg.ConsumerGroupDescribeRequest{Groups: []string{"§k"}}

	deleted := differ("Topics[§a]", "there", "").to(5, kafkaDelete("§a"), kafkaOffsets("§g", false))
	twice := differ("ErrorCode", "0", "111").to(1, static, static)
	beat := differ("MemberEpoch", "1", "2").to(1, join)
	described := differ(group+"Epoch", "1", "2").to(1, join, describe)
	empty := differ(group+"AssignmentEpoch", "5", "3").to(1, join, leave, describe).with(kafkaFields{group + "State": "Empty", group + "Epoch": "5"})
	rack := differ(group+"Members[§m4].RackID", "null", "east").to(1, inRack, join, describe)
	return map[string]rulePlants{
		"deleted topics": {deleted, faults{
			"offsets that nobody committed": deleted.to(5, kafkaDelete("§b"), kafkaOffsets("§g", false)),
			"a topic that was not named":    deleted.to(5, kafkaDelete("§a"), kafkaOffsets("§g", false, "§b")),
		}},
		"static members that join twice": {twice, faults{"another member takes the instance id": twice.to(1, static, rival)}},
		"first epoch of a group: heartbeat": {beat, faults{
			"a member that leaves is kept as a static one": beat.says("-2", "-1").to(1, join, leave),
			"two epochs behind":                            beat.says("1", "3"),
		}},
		"first epoch of a group: describe": {described, faults{
			"a group that nobody joined": described.says("-1", "0").to(1, describe),
			"one epoch ahead":            described.says("3", "2"),
		}},
		"empty groups": {empty, faults{
			"nobody has left":          empty.to(1, join, describe),
			"beyond the group's epoch": empty.says("6", "3"),
			"a group with members":     empty.with(kafkaFields{group + "State": "Stable", group + "Epoch": "5"}),
		}},
		"members that join again": {rack, faults{
			"the rack of the last join is lost": rack.to(1, join, inRack, describe),
			"another member's rack is lost":     rack.at(group + "Members[§m5].RackID"),
		}},
	}
}
