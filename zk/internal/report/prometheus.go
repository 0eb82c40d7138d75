package report

import (
	"crypto/tls"
	"net/http"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/promtext"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
)

// MetricsHandler serves the server's metrics in Prometheus' text format, under the names that ZooKeeper's own provider
// gives them. That provider serves them at /metrics.
func (rep *Reporter) MetricsHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			http.Error(w, "GET only", http.StatusMethodNotAllowed)
			return
		}
		w.Header().Set("Content-Type", promtext.ContentType)
		s := rep.state(WithStats | WithQuotas | WithDisk | WithPeers)
		text := appendPrometheus(nil, &s.Stats)
		text = s.appendCertificates(text)
		text = s.appendClockOffset(text)
		_, _ = w.Write(appendProcess(text)) // fails if the scraper has gone
	})
}

// appendCertificates adds the time until the certificate of each port with TLS expires. ZooKeeper has no such metric.
func (s *State) appendCertificates(b []byte) []byte {
	const name = "vivarium_zookeeper_certificate_expiry_seconds"
	header := promtext.AppendFamily(nil, name, "gauge", "Time until a certificate in use expires.")
	add := func(l promtext.Labels, c *tls.Config) {
		if end, ok := tlsrenew.Expiry(c); ok {
			b = promtext.AppendSample(append(b, header...), name, l, strconv.FormatInt(end.Unix()-time.Now().Unix(), 10))
			header = nil // only the first sample has it
		}
	}
	for i, e := range s.cfg.Clients {
		add(promtext.NoLabels.With("use", "client").With("endpoint", strconv.Itoa(i)), e.TLS)
	}
	add(promtext.NoLabels.With("use", "quorum"), s.cfg.PeerTLS)
	return b
}

// appendClockOffset adds by how much the machine's clock is ahead of the time that most servers share.
func (s *State) appendClockOffset(b []byte) []byte {
	return appendSingle(b, "vivarium_zookeeper_clock_offset_seconds", "gauge", s.ClockAhead.Seconds())
}

// appendSingle appends a metric that has one sample. ZooKeeper repeats the name as the help text.
func appendSingle(b []byte, name, kind string, v float64) []byte {
	return promtext.AppendSample(promtext.AppendFamily(b, name, kind, name), name, promtext.NoLabels, javaDouble(v))
}

// javaLabel returns one label with the trailing comma that Prometheus' Java client writes.
func javaLabel(name, value string) promtext.Labels { return promtext.NoLabels.With(name, value) + "," }

func appendPrometheus(b []byte, s *stats.Stats) []byte {
	for _, g := range gauges(s.Status.State) {
		b = appendSingle(b, g.name, "gauge", g.value(s))
	}
	for _, c := range counters() {
		b = appendSingle(b, c.name, "counter", c.value(s))
	}
	b = appendPrometheusDisk(b, s)
	b = appendPrometheusQuotas(b, s)
	for _, m := range summaries() {
		b = appendPrometheusSummary(b, s, m)
	}
	return b
}

// appendPrometheusDisk adds the state of the disk and of repairs. ZooKeeper has no such metrics.
func appendPrometheusDisk(b []byte, s *stats.Stats) []byte {
	const prefix = "vivarium_zookeeper_"
	flag := func(name string, on bool) {
		value := 0.0
		if on {
			value = 1
		}
		b = appendSingle(b, prefix+name, "gauge", value)
	}
	b = appendSingle(b, prefix+"histories_set_aside_total", "counter", float64(s.HistoriesSetAside))
	for _, state := range []string{diskhealth.Stalled, diskhealth.Full, diskhealth.Failing} {
		flag("disk_"+state, s.Disk == state)
	}
	flag("repairing", s.Repairing)
	if s.DiskFreeBytes >= 0 {
		b = appendSingle(b, prefix+"disk_free_bytes", "gauge", float64(s.DiskFreeBytes))
	}
	return appendSingle(b, prefix+"repairs_total", "counter", float64(s.Repairs))
}

func appendPrometheusSummary(b []byte, s *stats.Stats, m summary) []byte {
	name, scale := m.name, m.scale
	d := m.value(s)
	b = promtext.AppendFamily(b, name, "summary", name)
	quantile := func(q string, v int64) {
		text := "NaN"
		if d.Count > 0 {
			text = javaDouble(float64(v) / scale)
		}
		b = promtext.AppendSample(b, name, javaLabel("quantile", q), text)
	}
	quantile("0.5", d.P50)
	if m.percentiles {
		quantile("0.9", d.P90)
		quantile("0.99", d.P99)
	}
	b = promtext.AppendSample(b, name+"_count", promtext.NoLabels, javaDouble(float64(d.Count)))
	return promtext.AppendSample(b, name+"_sum", promtext.NoLabels, javaDouble(float64(d.Sum)/scale))
}

func appendPrometheusQuotas(b []byte, s *stats.Stats) []byte {
	for _, m := range quotaMetrics {
		b = promtext.AppendFamily(b, m.name, m.kind, m.name)
		for i := range s.Quotas {
			if q := &s.Quotas[i]; hasMetrics(q, m.kind) {
				b = promtext.AppendSample(b, m.name, javaLabel("key", q.Namespace), javaDouble(float64(m.of(q))))
			}
		}
	}
	return b
}
