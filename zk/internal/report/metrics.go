package report

import (
	"math"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/stats"
)

// round4 rounds to four decimal places.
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

// monitorLines returns the lines of mntr.
func monitorLines(s *stats.Stats) []metric {
	all := []metric{{"version", version, true}, {"server_state", s.Status.State, true}}
	if state := peerState(&s.Status); state != "" {
		all = append(all, metric{"peer_state", state, true})
	}
	number := func(name string, v float64) {
		text := strconv.FormatFloat(v, 'f', -1, 64)
		if isDouble(name) {
			text = javaDouble(v)
		}
		all = append(all, metric{name: name, value: text})
	}
	for _, g := range gauges(s.Status.State) {
		number(g.name, g.value(s))
	}
	all = appendQuotas(all, s, "gauge")
	for _, c := range counters() {
		number(c.name, c.value(s))
	}
	all = appendQuotas(all, s, "counter")
	for _, m := range summaries() {
		all = appendSummary(all, s, m)
	}
	return all
}

func appendSummary(all []metric, s *stats.Stats, m summary) []metric {
	name, scale := m.name, m.scale
	d := m.value(s)
	whole := func(v int64) string { return strconv.FormatInt(int64(float64(v)/scale), 10) }
	add := func(prefix, value string) { all = append(all, metric{name: prefix + name, value: value}) }

	add("avg_", javaDouble(round4(d.Avg()/scale)))
	add("min_", whole(d.Min))
	add("max_", whole(d.Max))
	add("cnt_", strconv.FormatInt(d.Count, 10))
	add("sum_", whole(d.Sum))
	if m.percentiles {
		add("p50_", whole(d.P50))
		add("p95_", whole(d.P95))
		add("p99_", whole(d.P99))
		add("p999_", whole(d.P999))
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
func appendQuotas(all []metric, s *stats.Stats, kind string) []metric {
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
