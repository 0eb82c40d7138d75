package metrics

import (
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/promtext"
	"github.com/vivarium-go/vivarium/mq/internal/api"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
)

// This file lists the metrics of a single broker. A column is a metric family: its name, its help text, and a function
// that reads its value from a row. A row is a broker, a disk, a topic or a replica, with its labels.

const (
	replicaManager = "kafka_server_replicamanager_"
	topicMetrics   = "kafka_server_brokertopicmetrics_"
	requestMetrics = "kafka_network_requestmetrics_"
	controller     = "kafka_controller_kafkacontroller_"
)

type brokerState struct {
	broker.Stats
	healthy       bool
	queuesAtLimit int
}

var brokerColumns = []column[*brokerState]{
	{"vivarium_broker_healthy", "1 while the broker is healthy.", func(s *brokerState) int64 { return oneIf(s.healthy) }},
	{"kafka_server_socket_server_metrics_failed_authentication_total", "Refused logins.", func(s *brokerState) int64 { return s.RefusedLogins }},
	{"vivarium_broker_resignations_total", "Times that a fault of a disk or link made the broker resign.", func(s *brokerState) int64 { return s.Resignations }},
	{"vivarium_broker_uptime_seconds", "Time since the broker started.", func(s *brokerState) int64 { return int64(s.Uptime.Seconds()) }},
	{"vivarium_broker_clock_offset_seconds", "How far the machine's clock is ahead of most brokers'.", func(s *brokerState) int64 { return int64(s.ClockOffset.Seconds()) }},
	{replicaManager + "partitioncount", "Replicas on the broker.", func(s *brokerState) int64 { return int64(len(s.Replicas)) }},
	{replicaManager + "leadercount", "Partitions that the broker leads.", func(s *brokerState) int64 { return int64(s.Leaders) }},
	{replicaManager + "underreplicatedpartitions", "Led partitions that lack an in-sync replica.", func(s *brokerState) int64 { return int64(s.UnderReplicated) }},
	{replicaManager + "underminisrpartitioncount", "Led partitions that refuse acks=all.", func(s *brokerState) int64 { return int64(s.UnderMinInsync) }},
	{replicaManager + "offlinereplicacount", "Replicas whose logs have failed.", func(s *brokerState) int64 { return int64(s.OfflineReplicas) }},
	{replicaManager + "isrshrinks_total", "Times that an in-sync set shrank.", func(s *brokerState) int64 { return s.ISRShrinks }},
	{replicaManager + "isrexpands_total", "Times that an in-sync set grew.", func(s *brokerState) int64 { return s.ISRExpands }},
	{controller + "activecontrollercount", "1 on the controller.", func(s *brokerState) int64 { return oneIf(s.Controller) }},
	{controller + "offlinepartitionscount", "Partitions without a leader, on the controller.", func(s *brokerState) int64 { return oneIf(s.Controller) * int64(s.OfflinePartitions) }},
	{"kafka_controller_controllerstats_uncleanleaderelections_total", "Unclean elections that the broker won.", func(s *brokerState) int64 { return s.UncleanElections }},
	{"kafka_server_sessionexpirelistener_zookeeperexpires_total", "ZooKeeper sessions that ended.", func(s *brokerState) int64 { return s.SessionsExpired }},
	{topicMetrics + "replicationbytesin_total", "Bytes copied from leaders.", func(s *brokerState) int64 { return s.Traffic.ReplicationBytesIn }},
	{topicMetrics + "replicationbytesout_total", "Bytes sent to followers.", func(s *brokerState) int64 { return s.Traffic.ReplicationBytesOut }},
	{"vivarium_records_set_aside_total", "Records that a leader lacked, and that may have been acknowledged.", func(s *brokerState) int64 { return s.RecordsSetAside }},
	{"vivarium_replicas_damaged", "Damaged replicas whose repair has not begun.", func(s *brokerState) int64 { return int64(s.Repair.Damaged) }},
	{"vivarium_replicas_repairing", "Damaged replicas that are being copied again.", func(s *brokerState) int64 { return int64(s.Repair.Repairing) }},
	{"vivarium_replica_repairs_total", "Repairs that ended with a verified copy.", func(s *brokerState) int64 { return s.Repair.Completed }},
	{"vivarium_scrub_read_bytes_total", "Bytes of logs that the scrub has verified.", func(s *brokerState) int64 { return s.Repair.ScrubbedBytes }},
	{"vivarium_scrub_passes_total", "Passes of the scrub over a data directory.", func(s *brokerState) int64 { return s.Repair.ScrubPasses }},
	{"vivarium_queue_messages_lost_total", "Records removed before a queue had finished them.", func(s *brokerState) int64 { return s.QueueMessagesLost }},
	{"vivarium_queues_at_limit", "Queues that a limit of this broker blocks.", func(s *brokerState) int64 { return int64(s.queuesAtLimit) }},
	{"vivarium_compaction_running", "1 while a log is being compacted.", func(s *brokerState) int64 { return oneIf(s.Compaction.Topic != "") }},
	{"vivarium_compaction_dirty_bytes", "Size of the full segments that are not compacted.", func(s *brokerState) int64 { return s.Compaction.DirtyBytes }},
	{"vivarium_compaction_runs_total", "Compactions that ended.", func(s *brokerState) int64 { return s.Compaction.Runs }},
	{"vivarium_compaction_failures_total", "Compactions that failed.", func(s *brokerState) int64 { return s.Compaction.Failures }},
	{"vivarium_compaction_read_bytes_total", "Bytes read, also by the running compaction.", func(s *brokerState) int64 { return s.Compaction.BytesRead }},
	{"vivarium_compaction_removed_records_total", "Records removed by compaction.", func(s *brokerState) int64 { return s.Compaction.RecordsRemoved }},
}

var diskColumns = []column[broker.DiskStats]{
	{"vivarium_disk_full", "1 while the data directory has no space.", func(d broker.DiskStats) int64 { return oneIf(d.Full) }},
	{"vivarium_disk_stalled", "1 while its calls hang or are too slow.", func(d broker.DiskStats) int64 { return oneIf(d.Stalled) }},
	{"vivarium_disk_failing", "1 while its writes fail, or it is offline.", func(d broker.DiskStats) int64 { return oneIf(d.Failing) }},
	{"vivarium_disk_redo_log_in_use", "1 while the data directory has a redo log.", func(d broker.DiskStats) int64 { return oneIf(d.Syncs.RedoLog) }},
	{"vivarium_disk_syncs_total", "Syncs in the data directory.", func(d broker.DiskStats) int64 { return d.Syncs.Count }},
}

var spaceColumns = []column[broker.DiskStats]{
	{"vivarium_disk_size_bytes", "Size of the data directory's volume.", func(d broker.DiskStats) int64 { return d.TotalBytes }},
	{"vivarium_disk_free_bytes", "Space that the broker may still use there.", func(d broker.DiskStats) int64 { return d.FreeBytes }},
}

var certificateColumns = []column[time.Time]{
	{"vivarium_broker_certificate_expiry_seconds", "Time until a certificate in use expires.", func(end time.Time) int64 { return end.Unix() - time.Now().Unix() }},
}

// As in Kafka, the series without a topic is the sum.
var trafficColumns = []column[replicahost.Traffic]{
	{topicMetrics + "messagesin_total", "Records appended as a leader.", func(t replicahost.Traffic) int64 { return t.RecordsIn }},
	{topicMetrics + "bytesin_total", "Bytes appended as a leader.", func(t replicahost.Traffic) int64 { return t.BytesIn }},
	{topicMetrics + "bytesout_total", "Bytes sent to consumers.", func(t replicahost.Traffic) int64 { return t.BytesOut }},
	{topicMetrics + "totalproducerequests_total", "Partitions in produce requests.", func(t replicahost.Traffic) int64 { return t.Produces }},
	{topicMetrics + "failedproducerequests_total", "Partitions in produce requests that failed.", func(t replicahost.Traffic) int64 { return t.FailedProduces }},
	{topicMetrics + "totalfetchrequests_total", "Partitions that consumers have fetched, without the unchanged ones of fetch sessions.", func(t replicahost.Traffic) int64 { return t.Fetches }},
	{topicMetrics + "failedfetchrequests_total", "Partitions in fetches of consumers that failed.", func(t replicahost.Traffic) int64 { return t.FailedFetches }},
}

// Each broker counts the partitions that it leads, so the sum over the brokers is the queue's.
var outcomeColumns = []column[share.Outcomes]{
	{"vivarium_queue_messages_handled_total", "Messages that a receiver has accepted.", func(o share.Outcomes) int64 { return o.Handled }},
	{"vivarium_queue_messages_failed_total", "Deliveries that ended in an error, a crash or a lost lock.", func(o share.Outcomes) int64 { return o.Failed }},
	{"vivarium_queue_messages_dropped_total", "Messages dropped without a dead letter, or removed unfinished.", func(o share.Outcomes) int64 { return o.Dropped }},
	{"vivarium_queue_messages_duplicate_total", "Messages skipped for their ID, within a duplicate window.", func(o share.Outcomes) int64 { return o.Duplicates }},
	{"vivarium_queue_messages_coalesced_total", "Messages skipped because an equal one has succeeded, or has used up its attempts.", func(o share.Outcomes) int64 { return o.Coalesced }},
}

// As in Kafka, the series of kafka_cluster_partition are 0 on followers.
var replicaColumns = []column[*replicahost.ReplicaStats]{
	{"kafka_log_log_size", "Bytes in the log.", func(r *replicahost.ReplicaStats) int64 { return r.Bytes }},
	{"kafka_log_log_logstartoffset", "First offset of the log.", func(r *replicahost.ReplicaStats) int64 { return r.LogStart }},
	{"kafka_log_log_logendoffset", "Offset after the last record of the log.", func(r *replicahost.ReplicaStats) int64 { return r.LogEnd }},
	{"kafka_cluster_partition_replicascount", "Replicas, on the leader.", func(r *replicahost.ReplicaStats) int64 { return oneIf(r.Leads) * int64(r.Replicas) }},
	{"kafka_cluster_partition_insyncreplicascount", "In-sync replicas, on the leader.", func(r *replicahost.ReplicaStats) int64 { return oneIf(r.Leads) * int64(r.InSync) }},
	{"kafka_cluster_partition_underreplicated", "1 on a leader that lacks an in-sync replica.", func(r *replicahost.ReplicaStats) int64 { return oneIf(r.Leads && r.InSync < r.Replicas) }},
	{"kafka_cluster_partition_atminisr", "1 on a leader that has exactly min.insync.replicas in sync.", func(r *replicahost.ReplicaStats) int64 { return oneIf(r.Leads && r.InSync == r.MinInsync) }},
	{"kafka_cluster_partition_underminisr", "1 on a leader that refuses acks=all.", func(r *replicahost.ReplicaStats) int64 { return oneIf(r.Leads && r.InSync < r.MinInsync) }},
	{"kafka_cluster_partition_laststableoffsetlag", "Offsets that open transactions hold back.", func(r *replicahost.ReplicaStats) int64 { return oneIf(r.Leads) * (r.HighWatermark - r.LastStable) }},
}

// rowsByKey returns a row for each entry of a map. Its labels are l, and the entry's key under the name label.
func rowsByKey[T any](l promtext.Labels, label string, m map[string]T) (rows []row[T]) {
	for _, key := range slices.Sorted(maps.Keys(m)) {
		rows = append(rows, row[T]{l.With(label, key), m[key]})
	}
	return rows
}

// writeCounts writes a family whose rows are plain numbers.
func writeCounts(p *page, name, help string, rows []row[int]) {
	writeTable(p, rows, []column[int]{{name, help, func(n int) int64 { return int64(n) }}})
}

// brokers writes the series of each broker. If labelled is set, every series has the broker's id as a label.
func (p *page) brokers(all []Source, labelled bool) {
	var (
		states      []row[*brokerState]
		traffic     []row[replicahost.Traffic]
		hosted      []row[*replicahost.ReplicaStats]
		requests    []row[api.RequestStats]
		connections []row[int]
		expiries    []row[time.Time]
		disks       []row[broker.DiskStats]
		outcomes    []row[share.Outcomes]
	)
	for _, b := range all {
		s := &brokerState{b.Stats(), b.Health() == nil, b.QueuesAtLimit()}
		l := noLabels
		if labelled {
			l = l.With("broker", strconv.Itoa(int(b.ID())))
		}
		states = append(states, row[*brokerState]{l, s})
		traffic = append(traffic, row[replicahost.Traffic]{l, s.Traffic})
		traffic = append(traffic, rowsByKey(l, "topic", s.Topics)...)
		requests = append(requests, rowsByKey(l, "request", s.Requests)...)
		outcomes = append(outcomes, rowsByKey(l, "queue", b.QueueOutcomes())...)
		connections = append(connections, rowsByKey(l, "listener", s.Connections)...)
		for _, c := range b.Certificates() {
			named := l.With("use", c.Use)
			if c.Listener != "" {
				named = named.With("listener", c.Listener)
			}
			expiries = append(expiries, row[time.Time]{named, c.Expiry})
		}
		for _, d := range s.Disks {
			disks = append(disks, row[broker.DiskStats]{l.With("dir", d.Dir), d})
		}
		for i := range s.Replicas {
			r := &s.Replicas[i]
			hosted = append(hosted, row[*replicahost.ReplicaStats]{withPartition(l, r.Topic, r.Partition), r})
		}
	}

	writeTable(p, states, brokerColumns)
	p.beginFamily("vivarium_compaction_seconds_total", "Time of the compactions that ended.")
	for _, s := range states {
		p.writeFloat(s.labels, s.data.Compaction.Time.Seconds())
	}
	writeCounts(p, "kafka_server_socket_server_metrics_connection_count", "Open connections.", connections)
	if len(expiries) > 0 {
		writeTable(p, expiries, certificateColumns)
	}
	writeTable(p, disks, diskColumns)
	p.beginFamily("vivarium_disk_sync_seconds_total", "Sum of the syncs' durations.")
	for _, d := range disks {
		p.writeFloat(d.labels, d.data.Syncs.Time.Seconds())
	}
	// A negative size means that the volume's size is unknown.
	if known := slices.DeleteFunc(disks, func(d row[broker.DiskStats]) bool { return d.data.TotalBytes < 0 }); len(known) > 0 {
		writeTable(p, known, spaceColumns)
	}
	p.requests(requests)
	writeTable(p, traffic, trafficColumns)
	writeTable(p, outcomes, outcomeColumns)
	writeTable(p, hosted, replicaColumns)
}

func (p *page) requests(rows []row[api.RequestStats]) {
	p.beginFamily(requestMetrics+"requests_total", "Requests answered.")
	for _, r := range rows {
		p.writeInt(r.labels, r.data.Count)
	}
	p.beginFamily(requestMetrics+"totaltimems", "Milliseconds until recent requests had their responses.")
	for _, r := range rows {
		for i, took := range []time.Duration{r.data.P50, r.data.P95, r.data.P99, r.data.P999} {
			p.writeFloat(r.labels.With("quantile", []string{"0.50", "0.95", "0.99", "0.999"}[i]), float64(took.Microseconds())/1000)
		}
	}
}
