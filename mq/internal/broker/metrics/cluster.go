package metrics

import (
	"maps"
	"net"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/offsetlag"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
)

// This file writes the metrics of the whole cluster, from the responses of all brokers (scrape.go). A column is a
// metric family, with a function that reads its value from a row. A series with the value unknown is left out.
// A row is some data with the labels of its series, and a page is the Prometheus text that is being written.

type partition struct {
	*metadata.Partition
	leader         int32
	oldest, newest int64 // the log start offset and the high watermark
}

var partitionColumns = []column[partition]{
	{"kafka_topic_partition_current_offset", "The high watermark.", func(p partition) int64 { return p.newest }},
	{"kafka_topic_partition_oldest_offset", "The log start offset.", func(p partition) int64 { return p.oldest }},
	{"kafka_topic_partition_leader", "The broker that leads, or -1.", func(p partition) int64 { return int64(p.leader) }},
	{"kafka_topic_partition_replicas", "Assigned replicas.", func(p partition) int64 { return int64(len(p.Replicas)) }},
	{"kafka_topic_partition_in_sync_replica", "Replicas in sync.", func(p partition) int64 { return int64(len(p.State.ISR)) }},
	{"kafka_topic_partition_leader_is_preferred", "1 if the first replica leads.", func(p partition) int64 { return oneIf(slices.Index(p.Replicas, p.leader) == 0) }},
	{"kafka_topic_partition_under_replicated_partition", "1 if a replica is not in sync.", func(p partition) int64 { return oneIf(len(p.State.ISR) < len(p.Replicas)) }},
}

// progress is a group's committed offset and lag in a partition or a topic.
type progress struct{ offset, lag int64 }

var progressColumns = []column[progress]{
	{"kafka_consumergroup_current_offset", "The committed offset.", func(p progress) int64 { return p.offset }},
	{"kafka_consumergroup_lag", "Offsets from the committed one, or the log start offset, to the high watermark.", func(p progress) int64 { return p.lag }},
}

var progressSumColumns = []column[progress]{
	{"kafka_consumergroup_current_offset_sum", "Committed offsets, summed over a topic.", func(p progress) int64 { return p.offset }},
	{"kafka_consumergroup_lag_sum", "Lag, summed over a topic.", func(p progress) int64 { return p.lag }},
}

type offsets map[classicgroup.TopicPartition]int64

func (o offsets) of(topic string, index int32) int64 {
	if offset, ok := o[classicgroup.TopicPartition{Topic: topic, Partition: index}]; ok {
		return offset
	}
	return unknown
}

func (p *page) cluster(s clusterScrape) {
	oldest, newest := offsets{}, offsets{}
	p.beginFamily("vivarium_cluster_scrape_complete", "1 if the broker responded to all requests of this scrape.")
	for _, b := range s.Brokers {
		p.writeInt(noLabels.With("id", strconv.Itoa(int(b.ID))), oneIf(b.Err == nil))
		maps.Copy(oldest, b.Oldest)
		maps.Copy(newest, b.Newest)
	}

	p.beginFamily("kafka_brokers", "Live brokers.")
	p.writeInt(noLabels, int64(len(s.Brokers)))
	p.beginFamily("kafka_broker_info", "The address of each live broker.")
	for _, b := range s.Brokers {
		if e, ok := s.Image.Brokers[b.ID].Endpoint(s.Listener); ok {
			p.writeInt(noLabels.With("address", net.JoinHostPort(e.Host, strconv.Itoa(int(e.Port)))).With("id", strconv.Itoa(int(b.ID))), 1)
		}
	}

	var rows []row[partition]
	p.beginFamily("kafka_topic_partitions", "Partitions of the topic.")
	for _, name := range s.Image.TopicNames() {
		all := s.Image.Topics.Get(name).Partitions
		p.writeInt(noLabels.With("topic", name), int64(len(all)))
		for i := range int32(len(all)) {
			rows = append(rows, row[partition]{withPartition(noLabels, name, i), partition{&all[i], s.Image.Leader(&all[i]), oldest.of(name, i), newest.of(name, i)}})
		}
	}
	writeTable(p, rows, partitionColumns)
	p.groups(s, oldest, newest)
	p.shareGroups(s)
	p.queues(s.Queues, s.GroupLetters)
}

// groups writes the series of consumer groups. It deduplicates groups by name, because two brokers may report the same
// group while its coordinator changes.
func (p *page) groups(s clusterScrape, oldest, newest offsets) {
	members := map[string]int{}
	committed := map[string][]kmsg.OffsetFetchResponseGroupTopic{}
	for _, b := range s.Brokers {
		maps.Copy(members, b.Members)
		for _, g := range b.Offsets {
			committed[g.Group] = g.Topics
		}
	}

	var byPartition, byTopic []row[progress]
	for _, g := range rowsByKey(noLabels, "consumergroup", committed) {
		for _, t := range g.data {
			sum := progress{}
			allLagsKnown := true
			for _, part := range t.Partitions {
				if part.Offset < 0 { // nothing is committed
					continue
				}
				at := progress{offset: part.Offset, lag: unknown}
				if end := newest.of(t.Topic, part.Partition); end != unknown {
					at.lag = offsetlag.Of(at.offset, oldest.of(t.Topic, part.Partition), end)
					sum.lag += at.lag
				} else {
					allLagsKnown = false
				}
				sum.offset += at.offset
				byPartition = append(byPartition, row[progress]{withPartition(g.labels, t.Topic, part.Partition), at})
			}
			if !allLagsKnown {
				sum.lag = unknown
			}
			byTopic = append(byTopic, row[progress]{g.labels.With("topic", t.Topic), sum})
		}
	}
	writeCounts(p, "kafka_consumergroup_members", "Members of the group.", rowsByKey(noLabels, "consumergroup", members))
	writeTable(p, byPartition, progressColumns)
	writeTable(p, byTopic, progressSumColumns)
}

func (p *page) shareGroups(s clusterScrape) {
	members := map[string]int{}
	shared := map[string][]kmsg.DescribeShareGroupOffsetsResponseGroupTopic{}
	for _, b := range s.Brokers {
		maps.Copy(members, b.ShareMembers)
		for _, g := range b.Shares {
			shared[g.GroupID] = g.Topics
		}
	}
	writeCounts(p, "vivarium_sharegroup_members", "Members of the share group, or receivers of the queue.", rowsByKey(noLabels, "sharegroup", members))
	p.beginFamily("vivarium_sharegroup_lag", "Messages that the share group has not finished.")
	for _, g := range rowsByKey(noLabels, "sharegroup", shared) {
		for _, t := range g.data {
			for _, part := range t.Partitions {
				if part.Lag >= 0 {
					p.writeInt(withPartition(g.labels, t.Topic, part.Partition), part.Lag)
				}
			}
		}
	}
}

var queueColumns = []column[*queueadmin.Info]{
	{"vivarium_queue_messages_ready", "Messages that a receiver could get now.", func(q *queueadmin.Info) int64 { return q.Ready }},
	{"vivarium_queue_messages_locked", "Messages that receivers hold.", func(q *queueadmin.Info) int64 { return q.Locked }},
	{"vivarium_queue_messages_retrying", "Messages that wait for a retry.", func(q *queueadmin.Info) int64 { return q.Retrying }},
	{"vivarium_queue_messages_blocked", "Messages that wait behind their key, or for a transaction.", func(q *queueadmin.Info) int64 { return q.Blocked }},
	{"vivarium_queue_messages_delayed", "Messages that are not due yet.", func(q *queueadmin.Info) int64 { return q.Delayed }},
	{"vivarium_queue_schedules", "Stored schedules.", func(q *queueadmin.Info) int64 { return q.Schedules }},
	{"vivarium_queue_messages_dying", "Messages whose dead letter is not written yet.", func(q *queueadmin.Info) int64 { return q.Dying }},
	{"vivarium_queue_oldest_message_age_seconds", "The age of the oldest unfinished message that is due.", func(q *queueadmin.Info) int64 { return q.OldestMillis / 1000 }},
	{"vivarium_queue_counts_estimated", "1 while the brokers have not read the whole backlog.", func(q *queueadmin.Info) int64 { return oneIf(q.Estimated) }},
	{"vivarium_queue_receivers", "Running receivers.", func(q *queueadmin.Info) int64 { return int64(q.Receivers) }},
	{"vivarium_queue_at_limit", "1 while a limit blocks the queue.", func(q *queueadmin.Info) int64 { return oneIf(q.Limits() != 0) }},
	{"vivarium_queue_paused", "1 if the queue is paused.", func(q *queueadmin.Info) int64 { return oneIf(q.Paused) }},
}

var deadColumns = []column[int64]{
	{"vivarium_queue_messages_dead", "Dead letters of a queue or a consumer group that were neither redriven nor dropped.", func(n int64) int64 { return n }},
}

// queues writes the series of the queues, and the dead letters of the consumer groups, whose counts are complete.
func (p *page) queues(all, groupLetters []*queueadmin.Info) {
	complete := map[string]*queueadmin.Info{}
	for _, q := range all {
		if q.Error == nil {
			complete[q.Name] = q
		}
	}
	writeTable(p, rowsByKey(noLabels, "queue", complete), queueColumns)
	writeTable(p, rowsByKey(noLabels, "queue", sumDead(slices.Concat(all, groupLetters))), deadColumns)
}

// sumDead adds up the dead letters by name. A queue may have the name of a former group, and its dead-letter topic too.
func sumDead(infos []*queueadmin.Info) map[string]int64 {
	sums := map[string]int64{}
	counted := map[[2]string]bool{}
	for _, info := range infos {
		if key := [2]string{info.Name, info.DeadLetters}; !counted[key] {
			counted[key] = true
			sums[info.Name] += info.Dead
		}
	}
	for _, info := range infos {
		if info.Error != nil {
			delete(sums, info.Name)
		}
	}
	return sums
}
