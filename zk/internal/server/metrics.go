package server

import (
	"crypto/tls"
	"math"
	"net/http"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/base/promtext"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
)

// Version is zk.Version.
const Version = "3.9.3-vivarium"

// version is Version in the form that old and new monitoring tools parse.
const version = Version + ", built on 01/01/2026 00:00 GMT"

// metricValues computes ZooKeeper's gauges and counters from Stats.
var metricValues = lazy.Value[map[string]func(*Stats) float64]{New: func() map[string]func(*Stats) float64 {
	return map[string]func(*Stats) float64{
		"ephemerals_count":              func(s *Stats) float64 { return float64(s.Ephemerals) },
		"num_alive_connections":         func(s *Stats) float64 { return float64(s.Connections) },
		"avg_latency":                   func(s *Stats) float64 { return round4(s.latency().Avg() / 1000) },
		"min_latency":                   func(s *Stats) float64 { return float64(s.latency().Min / 1000) },
		"max_latency":                   func(s *Stats) float64 { return float64(s.latency().Max / 1000) },
		"min_proposal_size":             func(s *Stats) float64 { return float64(s.MinProposalBytes) },
		"max_proposal_size":             func(s *Stats) float64 { return float64(s.MaxProposalBytes) },
		"last_proposal_size":            func(s *Stats) float64 { return float64(s.LastProposalBytes) },
		"outstanding_requests":          func(s *Stats) float64 { return float64(s.Outstanding) },
		"znode_count":                   func(s *Stats) float64 { return float64(s.Znodes) },
		"global_sessions":               func(s *Stats) float64 { return float64(s.Sessions) },
		"local_sessions":                func(s *Stats) float64 { return float64(s.LocalSessions) },
		"last_client_response_size":     func(s *Stats) float64 { return float64(s.LastResponseBytes) },
		"min_client_response_size":      func(s *Stats) float64 { return float64(s.MinResponseBytes) },
		"max_client_response_size":      func(s *Stats) float64 { return float64(s.MaxResponseBytes) },
		"packets_sent":                  func(s *Stats) float64 { return float64(s.PacketsSent) },
		"packets_received":              func(s *Stats) float64 { return float64(s.PacketsReceived) },
		"synced_followers":              func(s *Stats) float64 { return float64(s.SyncedFollowers) },
		"synced_observers":              func(s *Stats) float64 { return float64(s.SyncedObservers) },
		"synced_non_voting_followers":   func(s *Stats) float64 { return float64(s.Learners - s.SyncedFollowers - s.SyncedObservers) },
		"learners":                      func(s *Stats) float64 { return float64(s.Learners) },
		"quorum_size":                   func(s *Stats) float64 { return float64(s.QuorumSize) },
		"watch_count":                   func(s *Stats) float64 { return float64(s.Watches) },
		"watch_bytes":                   func(s *Stats) float64 { return float64(s.EventBytes) },
		"auth_failed_count":             func(s *Stats) float64 { return float64(s.AuthFailures) },
		"max_file_descriptor_count":     func(s *Stats) float64 { return float64(s.FilesMax) },
		"open_file_descriptor_count":    func(s *Stats) float64 { return float64(s.FilesOpen) },
		"approximate_data_size":         func(s *Stats) float64 { return float64(s.DataBytes) },
		"leader_uptime":                 func(s *Stats) float64 { return float64(s.LeaderUptime.Milliseconds()) },
		"uptime":                        func(s *Stats) float64 { return float64(s.Uptime.Milliseconds()) },
		"connection_rejected":           func(s *Stats) float64 { return float64(s.ConnectionsRejected) },
		"connection_drop_count":         func(s *Stats) float64 { return float64(s.ConnectionsDropped) },
		"connection_request_count":      func(s *Stats) float64 { return float64(s.ConnectionRequests) },
		"connection_revalidate_count":   func(s *Stats) float64 { return float64(s.SessionsRevalidated) },
		"revalidate_count":              func(s *Stats) float64 { return float64(s.SessionsRevalidated) },
		"bytes_received_count":          func(s *Stats) float64 { return float64(s.BytesReceived) },
		"response_bytes":                func(s *Stats) float64 { return float64(s.BytesSent) },
		"commit_count":                  func(s *Stats) float64 { return float64(s.Commits) },
		"proposal_count":                func(s *Stats) float64 { return float64(s.Proposals) },
		"large_requests_rejected":       func(s *Stats) float64 { return float64(s.LargeRequestsRejected) },
		"looking_count":                 func(s *Stats) float64 { return float64(s.Lookings) },
		"digest_mismatches_count":       func(s *Stats) float64 { return float64(s.DigestMismatches) },
		setAsideMetric:                  func(s *Stats) float64 { return float64(s.HistoriesSetAside) },
		"snap_count":                    func(s *Stats) float64 { return float64(s.SnapshotsSent) },
		"diff_count":                    func(s *Stats) float64 { return float64(s.DiffsSent) },
		"learner_commit_received_count": func(s *Stats) float64 { return float64(s.LearnerCommits) },
		// Entries that were made durable here and proposed by another server.
		"learner_proposal_received_count": func(s *Stats) float64 { return float64(max(0, s.BatchSize.Sum-s.Proposals)) },
		"snapshot_error_count":            func(s *Stats) float64 { return float64(s.SnapshotErrors) },
		"stale_sessions_expired":          func(s *Stats) float64 { return float64(s.SessionsExpired) },
		"sync_processor_request_queued":   func(s *Stats) float64 { return float64(s.BatchSize.Sum) },
		"prep_processor_request_queued":   func(s *Stats) float64 { return float64(s.Proposals) },
		"pending_syncs":                   func(s *Stats) float64 { return float64(s.PendingSyncs) },
		"unsuccessful_handshake":          func(s *Stats) float64 { return float64(s.TLSFailures) },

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
func never(*Stats) float64 { return 0 }

// metricSummary is where Stats has a distribution, and by what its values are divided.
type metricSummary struct {
	of    func(*Stats) Distribution
	scale float64
}

// metricSummaries are ZooKeeper's distributions. Times are in ms there and in µs in Stats, so their scale is 1000.
var metricSummaries = lazy.Value[map[string]metricSummary]{New: func() map[string]metricSummary {
	return map[string]metricSummary{
		"readlatency":                   {func(s *Stats) Distribution { return s.ReadLatency }, 1000},
		"updatelatency":                 {func(s *Stats) Distribution { return s.WriteLatency }, 1000},
		"fsynctime":                     {func(s *Stats) Distribution { return s.FsyncTime }, 1000},
		"snapshottime":                  {func(s *Stats) Distribution { return s.SnapshotTime }, 1000},
		"election_time":                 {func(s *Stats) Distribution { return s.ElectionTime }, 1000},
		"unavailable_time":              {func(s *Stats) Distribution { return s.ElectionTime }, 1000},
		"leader_unavailable_time":       {func(s *Stats) Distribution { return s.LeaderElectionTime }, 1000},
		"dbinittime":                    {func(s *Stats) Distribution { return s.LoadTime }, 1000},
		"proposal_latency":              {func(s *Stats) Distribution { return s.ProposalLatency }, 1000},
		"proposal_ack_creation_latency": {func(s *Stats) Distribution { return s.ProposalAckLatency }, 1000},
		"quorum_ack_latency":            {func(s *Stats) Distribution { return s.QuorumAckLatency }, 1000},
		"commit_propagation_latency":    {func(s *Stats) Distribution { return s.CommitPropagationLatency }, 1000},
		"propagation_latency":           {func(s *Stats) Distribution { return s.PropagationLatency }, 1000},
		"sync_processor_batch_size":     {func(s *Stats) Distribution { return s.BatchSize }, 1},
		"node_created_watch_count":      {func(s *Stats) Distribution { return s.NodeCreatedWatches }, 1},
		"node_deleted_watch_count":      {func(s *Stats) Distribution { return s.NodeDeletedWatches }, 1},
		"node_changed_watch_count":      {func(s *Stats) Distribution { return s.NodeChangedWatches }, 1},
		"node_children_watch_count":     {func(s *Stats) Distribution { return s.NodeChildrenWatches }, 1},
	}
}}

// latency returns the latency of reads and writes together, without percentiles.
func (s *Stats) latency() Distribution {
	r, w := s.ReadLatency, s.WriteLatency
	if r.Count == 0 {
		return w
	}
	if w.Count == 0 {
		return r
	}
	return Distribution{Count: r.Count + w.Count, Sum: r.Sum + w.Sum, Min: min(r.Min, w.Min), Max: max(r.Max, w.Max)}
}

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
func (s *Stats) gauges() []string {
	leads, alone := s.Status.State == "leader", s.Status.State == "standalone"
	return slices.DeleteFunc(slices.Clone(gaugeNames), func(n string) bool {
		return (!leads && slices.Contains(leaderGauges, n)) || (alone && n == "quorum_size")
	})
}

// metrics returns the lines of mntr.
func (s *Stats) metrics() []metric {
	all := []metric{{"version", version, true}, {"server_state", s.Status.State, true}}
	if state := s.Status.peerState(); state != "" {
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
	for _, name := range s.gauges() {
		number(name)
	}
	all = s.appendQuotas(all, "gauge")
	for _, name := range counterNames {
		number(name)
	}
	all = s.appendQuotas(all, "counter")
	for _, name := range summaryNames {
		all = s.appendSummary(all, name, false)
	}
	for _, name := range percentileNames {
		all = s.appendSummary(all, name, true)
	}
	return all
}

// summary returns a distribution in ZooKeeper's unit, and the factor to it.
func (s *Stats) summary(name string) (Distribution, float64) {
	m := metricSummaries.Get()[name]
	return m.of(s), m.scale
}

func (s *Stats) appendSummary(all []metric, name string, percentiles bool) []metric {
	d, scale := s.summary(name)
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

// peerState is what mntr calls the role of a member of an ensemble.
func (st *ServerStatus) peerState() string {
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

// MetricsHandler serves the server's metrics in Prometheus' text format, under the names that ZooKeeper's own provider
// gives them. That provider serves them at /metrics.
func (s *Server) MetricsHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			http.Error(w, "GET only", http.StatusMethodNotAllowed)
			return
		}
		w.Header().Set("Content-Type", promtext.ContentType)
		st := s.Stats()
		text := appendPrometheus(nil, &st)
		text = s.appendCertificates(text)
		text = s.appendClockOffset(text)
		_, _ = w.Write(appendProcess(text)) // fails if the scraper has gone
	})
}

// appendCertificates adds the time until the certificate of each port with TLS expires. ZooKeeper has no such metric.
func (s *Server) appendCertificates(b []byte) []byte {
	const name = "vivarium_zookeeper_certificate_expiry_seconds"
	header := promtext.AppendFamily(nil, name, "gauge", "Time until a certificate in use expires.")
	add := func(l promtext.Labels, c *tls.Config) {
		if end, ok := tlsrenew.Expiry(c); ok {
			b = promtext.AppendSample(append(b, header...), name, l, strconv.FormatInt(end.Unix()-time.Now().Unix(), 10))
			header = nil
		}
	}
	for i, e := range s.cfg.Clients {
		add(promtext.NoLabels.With("use", "client").With("endpoint", strconv.Itoa(i)), e.TLS)
	}
	add(promtext.NoLabels.With("use", "quorum"), s.cfg.PeerTLS)
	return b
}

// appendClockOffset adds by how much the machine's clock is ahead of the time that most servers share.
func (s *Server) appendClockOffset(b []byte) []byte {
	ahead, _ := s.dates.Offsets()
	return appendSingle(b, "vivarium_zookeeper_clock_offset_seconds", "gauge", ahead.Seconds())
}

// appendSingle appends a metric that has one sample. ZooKeeper repeats the name as the help text.
func appendSingle(b []byte, name, kind string, v float64) []byte {
	return promtext.AppendSample(promtext.AppendFamily(b, name, kind, name), name, promtext.NoLabels, javaDouble(v))
}

// javaLabel returns one label with the trailing comma that Prometheus' Java client writes.
func javaLabel(name, value string) promtext.Labels { return promtext.NoLabels.With(name, value) + "," }

func appendPrometheus(b []byte, s *Stats) []byte {
	for _, name := range s.gauges() {
		b = appendSingle(b, name, "gauge", metricValues.Get()[name](s))
	}
	for _, name := range slices.Concat(counterNames, ownCounterNames) {
		b = appendSingle(b, name, "counter", metricValues.Get()[name](s))
	}
	b = s.appendPrometheusQuotas(s.appendPrometheusDisk(b))
	for i, names := range [][]string{summaryNames, percentileNames} {
		for _, name := range names {
			b = s.appendPrometheusSummary(b, name, i > 0)
		}
	}
	return b
}

// appendPrometheusDisk adds the state of the disk and of repairs. ZooKeeper has no such metrics.
func (s *Stats) appendPrometheusDisk(b []byte) []byte {
	const prefix = "vivarium_zookeeper_"
	flag := func(name string, on bool) {
		value := 0.0
		if on {
			value = 1
		}
		b = appendSingle(b, prefix+name, "gauge", value)
	}
	for _, state := range []string{diskhealth.Stalled, diskhealth.Full, diskhealth.Failing} {
		flag("disk_"+state, s.Disk == state)
	}
	flag("repairing", s.Repairing)
	if s.DiskFreeBytes >= 0 {
		b = appendSingle(b, prefix+"disk_free_bytes", "gauge", float64(s.DiskFreeBytes))
	}
	return appendSingle(b, prefix+"repairs_total", "counter", float64(s.Repairs))
}

func (s *Stats) appendPrometheusSummary(b []byte, name string, percentiles bool) []byte {
	d, scale := s.summary(name)
	b = promtext.AppendFamily(b, name, "summary", name)
	quantile := func(q string, v int64) {
		text := "NaN"
		if d.Count > 0 {
			text = javaDouble(float64(v) / scale)
		}
		b = promtext.AppendSample(b, name, javaLabel("quantile", q), text)
	}
	quantile("0.5", d.P50)
	if percentiles {
		quantile("0.9", d.P90)
		quantile("0.99", d.P99)
	}
	b = promtext.AppendSample(b, name+"_count", promtext.NoLabels, javaDouble(float64(d.Count)))
	return promtext.AppendSample(b, name+"_sum", promtext.NoLabels, javaDouble(float64(d.Sum)/scale))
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
	of         func(*QuotaStats) int64
}{
	{"quota_bytes_limit_per_namespace", "gauge", func(q *QuotaStats) int64 { return q.BytesLimit }},
	{"quota_count_usage_per_namespace", "gauge", func(q *QuotaStats) int64 { return q.CountUsage }},
	{"quota_count_limit_per_namespace", "gauge", func(q *QuotaStats) int64 { return q.CountLimit }},
	{"quota_bytes_usage_per_namespace", "gauge", func(q *QuotaStats) int64 { return q.BytesUsage }},
	{"quota_exceeded_error_per_namespace", "counter", func(q *QuotaStats) int64 { return q.Refusals }},
}

// has reports whether a namespace has metrics of a kind.
func (q *QuotaStats) has(kind string) bool {
	return (kind == "gauge" && q.Quotas > 0) || (kind == "counter" && q.Refusals > 0)
}

// appendQuotas appends the lines of mntr that are of a kind.
func (s *Stats) appendQuotas(all []metric, kind string) []metric {
	for _, m := range quotaMetrics {
		for i := range s.Quotas {
			if q := &s.Quotas[i]; m.kind == kind && q.has(kind) {
				all = append(all, metric{name: q.Namespace + "_" + m.name, value: strconv.FormatInt(m.of(q), 10)})
			}
		}
	}
	return all
}

func (s *Stats) appendPrometheusQuotas(b []byte) []byte {
	for _, m := range quotaMetrics {
		b = promtext.AppendFamily(b, m.name, m.kind, m.name)
		for i := range s.Quotas {
			if q := &s.Quotas[i]; q.has(m.kind) {
				b = promtext.AppendSample(b, m.name, javaLabel("key", q.Namespace), javaDouble(float64(m.of(q))))
			}
		}
	}
	return b
}

// processMetric is one of the standard process metrics of Prometheus' client libraries.
type processMetric struct {
	name, kind string
	value      float64
}

// clockTicks is the ticks a second of the times in /proc, on every architecture.
const clockTicks = 100

// processStats returns this process's metrics: the operating system's where there is a /proc, and the Go runtime's
// everywhere.
func processStats() []processMetric {
	stat, _ := os.ReadFile("/proc/self/stat") // empty elsewhere
	system, _ := os.ReadFile("/proc/stat")
	all := systemStats(string(stat), string(system))
	if open, most := openFiles(); open >= 0 {
		all = append(all, processMetric{"process_open_fds", "gauge", float64(open)})
		if most >= 0 { // not unlimited
			all = append(all, processMetric{"process_max_fds", "gauge", float64(most)})
		}
	}
	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/memory/classes/total:bytes"}}
	metrics.Read(heap)
	return append(
		all,
		processMetric{"go_goroutines", "gauge", float64(runtime.NumGoroutine())},
		processMetric{"go_memstats_heap_alloc_bytes", "gauge", float64(heap[0].Value.Uint64())},
		processMetric{"go_memstats_sys_bytes", "gauge", float64(heap[1].Value.Uint64())},
	)
}

// systemStats reads /proc/self/stat, as proc(5) has it, and the time of booting from /proc/stat.
func systemStats(stat, system string) (all []processMetric) {
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:]) // after the name, which may contain anything
	if len(fields) < 22 {
		return nil
	}
	field := func(n int) float64 { // as proc(5) counts
		v, _ := strconv.ParseFloat(fields[n-3], 64)
		return v
	}
	all = []processMetric{
		{"process_cpu_seconds_total", "counter", (field(14) + field(15)) / clockTicks},
		{"process_virtual_memory_bytes", "gauge", field(23)},
		{"process_resident_memory_bytes", "gauge", field(24) * float64(os.Getpagesize())},
	}
	_, booted, _ := strings.Cut(system, "\nbtime ")
	booted, _, _ = strings.Cut(booted, "\n")
	if at, err := strconv.ParseFloat(booted, 64); err == nil {
		all = append(all, processMetric{"process_start_time_seconds", "gauge", at + field(22)/clockTicks})
	}
	return all
}

func appendProcess(b []byte) []byte {
	for _, m := range processStats() {
		b = appendSingle(b, m.name, m.kind, m.value)
	}
	var gc debug.GCStats
	debug.ReadGCStats(&gc)
	const name = "go_gc_duration_seconds"
	b = promtext.AppendFamily(b, name, "summary", name)
	b = promtext.AppendSample(b, name+"_count", promtext.NoLabels, strconv.FormatInt(gc.NumGC, 10))
	return promtext.AppendSample(b, name+"_sum", promtext.NoLabels, javaDouble(gc.PauseTotal.Seconds()))
}
