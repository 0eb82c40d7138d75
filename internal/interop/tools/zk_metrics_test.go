package tools

import (
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// shown are the metrics in the alerts of ZooKeeper's monitoring guide and in Grafana's
// dashboard for it, but for those of the JVM and of leaders.
var shown = strings.Fields(`znode_count num_alive_connections approximate_data_size watch_count election_time open_file_descriptor_count fsynctime snapshottime
	avg_latency min_latency max_latency outstanding_requests quorum_size`)

// apacheMetrics are the names of a recorded mntr of release 3.9.5.
func apacheMetrics(t *testing.T) map[string]bool {
	text, err := os.ReadFile(harness.Root + "/zk/testdata/words/leader-mntr.txt")
	require.NoError(t, err)
	names := make(map[string]bool)
	for _, m := range regexp.MustCompile(`(?m)^zk_((?:avg|min|max|cnt|sum|p\d+)_)?(\w+)\t`).FindAllStringSubmatch(string(text), -1) {
		names[m[1]+m[2]], names[m[2]] = true, true
	}
	return names
}

// TestMetricsForPrometheus has Prometheus' own parser read a server's metrics, which bear
// Apache ZooKeeper's names. Those that are absent are named in zk's TestAbsentMetrics.
func TestMetricsForPrometheus(t *testing.T) {
	there := apacheMetrics(t)
	ctx := harness.Context(t)
	ens, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{})
	require.NoError(t, err)
	t.Cleanup(func() { ens.Close() })
	cl, err := ens.Connect(ctx)
	require.NoError(t, err)
	_, err = cl.Create(ctx, "/a", []byte("x"), zk.Persistent)
	require.NoError(t, err)
	require.NoError(t, cl.Close())
	for id := range int64(3) {
		w := httptest.NewRecorder()
		ens.Server(id+1).MetricsHandler().ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "/metrics", nil))
		require.Equal(t, expfmt.TypeTextPlain, expfmt.ResponseFormat(w.Result().Header).FormatType())
		parser := expfmt.NewTextParser(model.LegacyValidation)
		families, err := parser.TextToMetricFamilies(w.Body)
		require.NoError(t, err)
		const own = "vivarium_zookeeper_histories_set_aside_total" // what ZooKeeper does not have is named as ours
		require.Equal(t, dto.MetricType_COUNTER, families[own].GetType())
		require.Contains(t, families, own)
		delete(families, own)
		for _, name := range []string{"disk_stalled", "disk_full", "disk_failing", "repairing", "repairs_total", "clock_offset_seconds"} {
			require.Contains(t, families, "vivarium_zookeeper_"+name)
			delete(families, "vivarium_zookeeper_"+name)
		}
		for name := range families {
			require.True(t, there[name] || strings.HasPrefix(name, "process_") || strings.HasPrefix(name, "go_") || strings.HasPrefix(name, "quota_"), "%s is no name of Apache ZooKeeper's", name)
		}
		for _, name := range shown {
			require.Contains(t, families, name)
		}
		require.Equal(t, dto.MetricType_COUNTER, families["process_cpu_seconds_total"].GetType())
		require.Positive(t, families["process_resident_memory_bytes"].Metric[0].GetGauge().GetValue())
		require.Equal(t, dto.MetricType_GAUGE, families["znode_count"].GetType())
		require.Positive(t, families["znode_count"].Metric[0].GetGauge().GetValue())
		require.Equal(t, dto.MetricType_COUNTER, families["commit_count"].GetType())
		require.Positive(t, families["commit_count"].Metric[0].GetCounter().GetValue())
		require.Equal(t, dto.MetricType_SUMMARY, families["updatelatency"].GetType())
		require.Len(t, families["updatelatency"].Metric[0].GetSummary().GetQuantile(), 3)
	}
}
