package report

import (
	"crypto/tls"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/script"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
)

// meanings explains the metrics that ZooKeeper lacks.
var meanings = map[string]string{
	"histories_set_aside_total":  "times that a leader lacked writes which this server may have acknowledged",
	"disk_stalled":               "1 while a write has been waiting for 2 s",
	"disk_full":                  "1 while writes find no space",
	"disk_failing":               "1 while writes fail otherwise; `Health` gives the reason",
	"repairing":                  "1 from setting damaged files aside until a new copy is verified",
	"disk_free_bytes":            "free space of the data directory or the log's, whichever is less; absent if unknown",
	"repairs_total":              "repairs completed, from a leader or from memory",
	"certificate_expiry_seconds": "time until a port's certificate expires",
	"clock_offset_seconds":       "how far this clock is ahead of most servers'",
}

func TestManualListsMetrics(t *testing.T) {
	file := testcert.New(t.TempDir()).Issue("server")
	certificate, err := tls.LoadX509KeyPair(file, file)
	require.NoError(t, err)
	reporter := looking(servercfg.Config{PeerTLS: &tls.Config{Certificates: []tls.Certificate{certificate}}})
	scrape := appendPrometheus(nil, &stats.Stats{Status: stats.ServerStatus{State: "leader"}})
	state := reporter.state(Basics)
	scrape = state.appendClockOffset(state.appendCertificates(scrape))

	var page strings.Builder
	page.WriteString("| `vivarium_zookeeper_…` | meaning |\n|---|---|\n")
	byKind := map[string][]string{}
	for _, match := range regexp.MustCompile(`# TYPE (\w+) (\w+)`).FindAllStringSubmatch(string(scrape), -1) {
		if name, own := strings.CutPrefix(match[1], "vivarium_zookeeper_"); own {
			require.Contains(t, meanings, name)
			fmt.Fprintf(&page, "| `%s` | %s |\n", name, meanings[name])
		} else {
			byKind[match[2]] = append(byKind[match[2]], name)
		}
	}

	page.WriteString("\n| kind | Apache's names |\n|---|---|\n")
	for _, kind := range slices.Sorted(maps.Keys(byKind)) {
		slices.Sort(byKind[kind])
		fmt.Fprintf(&page, "| %s | `%s` |\n", kind, strings.Join(byKind[kind], "`, `"))
	}
	script.CheckPage(t, "../../../mq/docs/reference/metrics.md", "zookeeper", page.String())
}
