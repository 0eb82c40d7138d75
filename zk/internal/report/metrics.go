package report

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
)

// metricValues computes ZooKeeper's gauges and counters from Stats.
var metricValues = lazy.Value[map[string]func(*stats.Stats) float64]{New: func() map[string]func(*stats.Stats) float64 {
	return map[string]func(*stats.Stats) float64{
		"ephemerals_count":              func(s *stats.Stats) float64 { return float64(s.Ephemerals) },
		"num_alive_connections":         func(s *stats.Stats) float64 { return float64(s.Connections) },
		"avg_latency":                   func(s *stats.Stats) float64 { return round4(s.Latency().Avg() / 1000) },
		"min_latency":                   func(s *stats.Stats) float64 { return float64(s.Latency().Min / 1000) },
		"max_latency":                   func(s *stats.Stats) float64 { return float64(s.Latency().Max / 1000) },
		"min_proposal_size":             func(s *stats.Stats) float64 { return float64(s.MinProposalBytes) },
		"max_proposal_size":             func(s *stats.Stats) float64 { return float64(s.MaxProposalBytes) },
		"last_proposal_size":            func(s *stats.Stats) float64 { return float64(s.LastProposalBytes) },
		"outstanding_requests":          func(s *stats.Stats) float64 { return float64(s.Outstanding) },
		"znode_count":                   func(s *stats.Stats) float64 { return float64(s.Znodes) },
		"global_sessions":               func(s *stats.Stats) float64 { return float64(s.Sessions) },
		"local_sessions":                func(s *stats.Stats) float64 { return float64(s.LocalSessions) },
		"last_client_response_size":     func(s *stats.Stats) float64 { return float64(s.LastResponseBytes) },
		"min_client_response_size":      func(s *stats.Stats) float64 { return float64(s.MinResponseBytes) },
		"max_client_response_size":      func(s *stats.Stats) float64 { return float64(s.MaxResponseBytes) },
		"packets_sent":                  func(s *stats.Stats) float64 { return float64(s.PacketsSent) },
		"packets_received":              func(s *stats.Stats) float64 { return float64(s.PacketsReceived) },
		"synced_followers":              func(s *stats.Stats) float64 { return float64(s.SyncedFollowers) },
		"synced_observers":              func(s *stats.Stats) float64 { return float64(s.SyncedObservers) },
		"synced_non_voting_followers":   func(s *stats.Stats) float64 { return float64(s.Learners - s.SyncedFollowers - s.SyncedObservers) },
		"learners":                      func(s *stats.Stats) float64 { return float64(s.Learners) },
		"quorum_size":                   func(s *stats.Stats) float64 { return float64(s.QuorumSize) },
		"watch_count":                   func(s *stats.Stats) float64 { return float64(s.Watches) },
		"watch_bytes":                   func(s *stats.Stats) float64 { return float64(s.EventBytes) },
		"auth_failed_count":             func(s *stats.Stats) float64 { return float64(s.AuthFailures) },
		"max_file_descriptor_count":     func(s *stats.Stats) float64 { return float64(s.FilesMax) },
		"open_file_descriptor_count":    func(s *stats.Stats) float64 { return float64(s.FilesOpen) },
		"approximate_data_size":         func(s *stats.Stats) float64 { return float64(s.DataBytes) },
		"leader_uptime":                 func(s *stats.Stats) float64 { return float64(s.LeaderUptime.Milliseconds()) },
		"uptime":                        func(s *stats.Stats) float64 { return float64(s.Uptime.Milliseconds()) },
		"connection_rejected":           func(s *stats.Stats) float64 { return float64(s.ConnectionsRejected) },
		"connection_drop_count":         func(s *stats.Stats) float64 { return float64(s.ConnectionsDropped) },
		"connection_request_count":      func(s *stats.Stats) float64 { return float64(s.ConnectionRequests) },
		"connection_revalidate_count":   func(s *stats.Stats) float64 { return float64(s.SessionsRevalidated) },
		"revalidate_count":              func(s *stats.Stats) float64 { return float64(s.SessionsRevalidated) },
		"bytes_received_count":          func(s *stats.Stats) float64 { return float64(s.BytesReceived) },
		"response_bytes":                func(s *stats.Stats) float64 { return float64(s.BytesSent) },
		"commit_count":                  func(s *stats.Stats) float64 { return float64(s.Commits) },
		"proposal_count":                func(s *stats.Stats) float64 { return float64(s.Proposals) },
		"large_requests_rejected":       func(s *stats.Stats) float64 { return float64(s.LargeRequestsRejected) },
		"looking_count":                 func(s *stats.Stats) float64 { return float64(s.Lookings) },
		"digest_mismatches_count":       func(s *stats.Stats) float64 { return float64(s.DigestMismatches) },
		setAsideMetric:                  func(s *stats.Stats) float64 { return float64(s.HistoriesSetAside) },
		"snap_count":                    func(s *stats.Stats) float64 { return float64(s.SnapshotsSent) },
		"diff_count":                    func(s *stats.Stats) float64 { return float64(s.DiffsSent) },
		"learner_commit_received_count": func(s *stats.Stats) float64 { return float64(s.LearnerCommits) },
		// Entries that were made durable here and proposed by another server.
		"learner_proposal_received_count": func(s *stats.Stats) float64 { return float64(max(0, s.BatchSize.Sum-s.Proposals)) },
		"snapshot_error_count":            func(s *stats.Stats) float64 { return float64(s.SnapshotErrors) },
		"stale_sessions_expired":          func(s *stats.Stats) float64 { return float64(s.SessionsExpired) },
		"sync_processor_request_queued":   func(s *stats.Stats) float64 { return float64(s.BatchSize.Sum) },
		"prep_processor_request_queued":   func(s *stats.Stats) float64 { return float64(s.Proposals) },
		"pending_syncs":                   func(s *stats.Stats) float64 { return float64(s.PendingSyncs) },
		"unsuccessful_handshake":          func(s *stats.Stats) float64 { return float64(s.TLSFailures) },

		// No request is throttled or stale here, no connection dropped at random, no watch
		// cleaned up later, no tree restored by a command; a server with an unrecoverable error ends.
		"add_dead_watcher_stall_time":        never,
		"connection_drop_probability":        never,
		"dead_watchers_cleared":              never,
		"dead_watchers_queued":               never,
		"quit_leading_due_to_disloyal_voter": never,
		"request_throttle_wait_count":        never,
		"restore_error_count":                never,
		"restore_rate_limited_count":         never,
		"snapshot_rate_limited_count":        never,
		"stale_replies":                      never,
		"stale_requests":                     never,
		"stale_requests_dropped":             never,
		"throttled_ops":                      never,
		"tls_handshake_exceeded":             never,
		"unrecoverable_error_count":          never,
	}
}}

// never is the value of a metric that counts what does not happen here.
func never(*stats.Stats) float64 { return 0 }

// metricSummary is where Stats has a distribution, and by what its values are divided.
type metricSummary struct {
	of    func(*stats.Stats) stats.Distribution
	scale float64
}

// metricSummaries are ZooKeeper's distributions. Times are in ms there and in µs in Stats, so their scale is 1000.
var metricSummaries = lazy.Value[map[string]metricSummary]{New: func() map[string]metricSummary {
	return map[string]metricSummary{
		"readlatency":                   {func(s *stats.Stats) stats.Distribution { return s.ReadLatency }, 1000},
		"updatelatency":                 {func(s *stats.Stats) stats.Distribution { return s.WriteLatency }, 1000},
		"fsynctime":                     {func(s *stats.Stats) stats.Distribution { return s.FsyncTime }, 1000},
		"snapshottime":                  {func(s *stats.Stats) stats.Distribution { return s.SnapshotTime }, 1000},
		"election_time":                 {func(s *stats.Stats) stats.Distribution { return s.ElectionTime }, 1000},
		"unavailable_time":              {func(s *stats.Stats) stats.Distribution { return s.ElectionTime }, 1000},
		"leader_unavailable_time":       {func(s *stats.Stats) stats.Distribution { return s.LeaderElectionTime }, 1000},
		"dbinittime":                    {func(s *stats.Stats) stats.Distribution { return s.LoadTime }, 1000},
		"proposal_latency":              {func(s *stats.Stats) stats.Distribution { return s.ProposalLatency }, 1000},
		"proposal_ack_creation_latency": {func(s *stats.Stats) stats.Distribution { return s.ProposalAckLatency }, 1000},
		"quorum_ack_latency":            {func(s *stats.Stats) stats.Distribution { return s.QuorumAckLatency }, 1000},
		"commit_propagation_latency":    {func(s *stats.Stats) stats.Distribution { return s.CommitPropagationLatency }, 1000},
		"propagation_latency":           {func(s *stats.Stats) stats.Distribution { return s.PropagationLatency }, 1000},
		"sync_processor_batch_size":     {func(s *stats.Stats) stats.Distribution { return s.BatchSize }, 1},
		"node_created_watch_count":      {func(s *stats.Stats) stats.Distribution { return s.NodeCreatedWatches }, 1},
		"node_deleted_watch_count":      {func(s *stats.Stats) stats.Distribution { return s.NodeDeletedWatches }, 1},
		"node_changed_watch_count":      {func(s *stats.Stats) stats.Distribution { return s.NodeChangedWatches }, 1},
		"node_children_watch_count":     {func(s *stats.Stats) stats.Distribution { return s.NodeChildrenWatches }, 1},
	}
}}

func round4(v float64) float64 { return math.Round(v*10_000) / 10_000 }

// metric is one line of mntr: a name without "zk_", and its value as ZooKeeper formats it.
type metric struct {
	name  string
	value string
	text  bool // the value is no number
}

// isDouble reports whether ZooKeeper prints a gauge as a floating-point number.
func isDouble(name string) bool {
	return name == "avg_latency" || name == "connection_drop_probability"
}

// gauges returns the names of the gauges of a server in this state.
func gauges(s *stats.Stats) []string {
	leads, alone := s.Status.State == "leader", s.Status.State == "standalone"
	return slices.DeleteFunc(slices.Clone(gaugeNames), func(n string) bool {
		return (!leads && slices.Contains(leaderGauges, n)) || (alone && n == "quorum_size")
	})
}

// monitorLines returns the lines of mntr.
func monitorLines(s *stats.Stats) []metric {
	all := []metric{{"version", version, true}, {"server_state", s.Status.State, true}}
	if state := peerState(&s.Status); state != "" {
		all = append(all, metric{"peer_state", state, true})
	}
	number := func(name string) {
		v := metricValues.Get()[name](s)
		text := strconv.FormatFloat(v, 'f', -1, 64)
		if isDouble(name) {
			text = javaDouble(v)
		}
		all = append(all, metric{name: name, value: text})
	}
	for _, name := range gauges(s) {
		number(name)
	}
	all = appendQuotas(s, all, "gauge")
	for _, name := range counterNames {
		number(name)
	}
	all = appendQuotas(s, all, "counter")
	for _, name := range summaryNames {
		all = appendSummary(s, all, name, false)
	}
	for _, name := range percentileNames {
		all = appendSummary(s, all, name, true)
	}
	return all
}

// summaryOf returns a distribution in ZooKeeper's unit, and the factor to it.
func summaryOf(s *stats.Stats, name string) (stats.Distribution, float64) {
	m := metricSummaries.Get()[name]
	return m.of(s), m.scale
}

func appendSummary(s *stats.Stats, all []metric, name string, percentiles bool) []metric {
	d, scale := summaryOf(s, name)
	whole := func(v int64) string { return strconv.FormatInt(int64(float64(v)/scale), 10) }
	all = append(
		all, metric{name: "avg_" + name, value: javaDouble(round4(d.Avg() / scale))}, metric{name: "min_" + name, value: whole(d.Min)},
		metric{name: "max_" + name, value: whole(d.Max)}, metric{name: "cnt_" + name, value: strconv.FormatInt(d.Count, 10)},
		metric{name: "sum_" + name, value: whole(d.Sum)},
	)
	if percentiles {
		all = append(
			all, metric{name: "p50_" + name, value: whole(d.P50)}, metric{name: "p95_" + name, value: whole(d.P95)},
			metric{name: "p99_" + name, value: whole(d.P99)}, metric{name: "p999_" + name, value: whole(d.P999)},
		)
	}
	return all
}

// peerState returns mntr's name for the server's role, or "" for a standalone or read-only server.
func peerState(st *stats.ServerStatus) string {
	switch st.State {
	case "leader":
		return "leading - broadcast"
	case "follower":
		return "following - broadcast"
	case "observer":
		return "observing - broadcast"
	case "looking":
		return "looking"
	}
	return ""
}

// The names of ZooKeeper's metrics that are measured here, without their "zk_", in the
// order of the four-letter word mntr.

// gaugeNames are numbers that go up and down.
var gaugeNames = []string{
	"ephemerals_count", "num_alive_connections", "avg_latency", "min_proposal_size", "outstanding_requests", "znode_count", "global_sessions",
	"last_client_response_size", "packets_sent", "packets_received", "max_proposal_size", "max_client_response_size", "synced_followers",
	"connection_drop_probability", "watch_count", "synced_non_voting_followers", "synced_observers", "auth_failed_count", "min_latency",
	"max_file_descriptor_count", "approximate_data_size", "open_file_descriptor_count", "last_proposal_size", "pending_syncs",
	"leader_uptime", "local_sessions", "uptime", "max_latency", "learners", "min_client_response_size", "quorum_size",
}

// ownCounterNames are counters that ZooKeeper does not have. They are in /metrics only: mntr keeps ZooKeeper's list.
var ownCounterNames = []string{setAsideMetric}

const setAsideMetric = "vivarium_zookeeper_histories_set_aside_total"

// leaderGauges exist only on a leader.
var leaderGauges = []string{
	"min_proposal_size", "max_proposal_size", "synced_followers", "synced_non_voting_followers", "synced_observers", "last_proposal_size",
	"pending_syncs", "leader_uptime", "learners",
}

// counterNames are numbers that go up.
var counterNames = []string{
	"watch_bytes", "stale_requests_dropped", "throttled_ops", "connection_rejected", "dead_watchers_queued", "stale_requests",
	"connection_drop_count", "bytes_received_count", "add_dead_watcher_stall_time", "request_throttle_wait_count",
	"prep_processor_request_queued", "stale_replies", "response_bytes", "diff_count", "connection_revalidate_count",
	"quit_leading_due_to_disloyal_voter", "unrecoverable_error_count", "unsuccessful_handshake", "commit_count", "proposal_count",
	"large_requests_rejected", "restore_error_count", "looking_count", "snapshot_rate_limited_count", "learner_proposal_received_count",
	"digest_mismatches_count", "dead_watchers_cleared", "learner_commit_received_count", "snapshot_error_count", "connection_request_count",
	"snap_count", "stale_sessions_expired", "restore_rate_limited_count", "sync_processor_request_queued", "tls_handshake_exceeded",
	"revalidate_count",
}

// summaryNames are the distributions for which mntr prints average, minimum, maximum, count and sum.
var summaryNames = []string{
	"leader_unavailable_time", "node_created_watch_count", "node_deleted_watch_count", "fsynctime", "snapshottime", "unavailable_time",
	"dbinittime", "election_time", "sync_processor_batch_size", "node_children_watch_count", "node_changed_watch_count",
}

// percentileNames are the distributions for which mntr also prints percentiles.
var percentileNames = []string{
	"updatelatency", "readlatency", "quorum_ack_latency", "commit_propagation_latency", "proposal_ack_creation_latency", "proposal_latency",
	"propagation_latency",
}

// quotaMetrics are reported for each namespace: the gauges if it has a quota, the counter if a write to it was refused.
var quotaMetrics = []struct {
	name, kind string
	of         func(*stats.QuotaStats) int64
}{
	{"quota_bytes_limit_per_namespace", "gauge", func(q *stats.QuotaStats) int64 { return q.BytesLimit }},
	{"quota_count_usage_per_namespace", "gauge", func(q *stats.QuotaStats) int64 { return q.CountUsage }},
	{"quota_count_limit_per_namespace", "gauge", func(q *stats.QuotaStats) int64 { return q.CountLimit }},
	{"quota_bytes_usage_per_namespace", "gauge", func(q *stats.QuotaStats) int64 { return q.BytesUsage }},
	{"quota_exceeded_error_per_namespace", "counter", func(q *stats.QuotaStats) int64 { return q.Refusals }},
}

// hasMetrics reports whether a namespace has metrics of a kind.
func hasMetrics(q *stats.QuotaStats, kind string) bool {
	return (kind == "gauge" && q.Quotas > 0) || (kind == "counter" && q.Refusals > 0)
}

// appendQuotas appends the lines of mntr that are of a kind.
func appendQuotas(s *stats.Stats, all []metric, kind string) []metric {
	for _, m := range quotaMetrics {
		for i := range s.Quotas {
			if q := &s.Quotas[i]; m.kind == kind && hasMetrics(q, kind) {
				all = append(all, metric{name: q.Namespace + "_" + m.name, value: strconv.FormatInt(m.of(q), 10)})
			}
		}
	}
	return all
}

// javaDouble prints a number as Java does, if it is not very large or small.
func javaDouble(v float64) string {
	s := strconv.FormatFloat(v, 'f', -1, 64)
	if !strings.Contains(s, ".") && !math.IsNaN(v) && !math.IsInf(v, 0) {
		s += ".0"
	}
	return s
}
