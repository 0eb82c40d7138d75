//go:build integration

package server_test

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/vivarium-go/vivarium/internal/testtools/script"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestManualListsGatewayMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		handlers := map[string]http.Handler{"amqp": c.AMQP().MetricsHandler(), "mqtt": c.MQTT().MetricsHandler(), "stomp": c.STOMP().MetricsHandler()}

		var rows []string                    // in the order of the scrapes, since a help text may refer to the one before it
		protocolsOf := map[string][]string{} // by row
		for _, protocol := range slices.Sorted(maps.Keys(handlers)) {
			for _, row := range helpRows(handlers[protocol], "vivarium_"+protocol+"_") {
				if protocolsOf[row] == nil {
					rows = append(rows, row)
				}
				protocolsOf[row] = append(protocolsOf[row], strings.ToUpper(protocol))
			}
		}

		sections := map[string]string{} // the rows, by the protocols that have them
		for _, row := range rows {
			sections[strings.Join(protocolsOf[row], ", ")] += row
		}

		var table strings.Builder
		table.WriteString("| metric | meaning |\n|---|---|\n")
		for _, protocols := range slices.Sorted(maps.Keys(sections)) {
			fmt.Fprintf(&table, "| **%s** | |\n%s", protocols, sections[protocols])
		}
		script.CheckPage(t, "../../../docs/reference/metrics.md", "gateways", table.String())
	})
}

// helpRows scrapes a handler, and returns a table's row for each help text.
func helpRows(metrics http.Handler, prefix string) (rows []string) {
	response := httptest.NewRecorder()
	metrics.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	for line := range strings.SplitSeq(response.Body.String(), "\n") {
		if family, ok := strings.CutPrefix(line, "# HELP "+prefix); ok {
			name, help, _ := strings.Cut(family, " ")
			rows = append(rows, fmt.Sprintf("| `%s` | %s |\n", name, help))
		}
	}
	return rows
}
