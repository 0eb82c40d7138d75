//go:build integration

package metrics_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/script"
	"github.com/vivarium-go/vivarium/mq"
)

func TestManualListsMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, err := mq.Open(t.Context(), "mem:")
		require.NoError(t, err)
		defer client.Close()

		for _, scope := range []string{"broker", "cluster"} {
			response := httptest.NewRecorder()
			request := httptest.NewRequest(http.MethodGet, "/metrics?scope="+scope, nil)
			client.Embedded().Broker(1).MetricsHandler().ServeHTTP(response, request)
			script.CheckPage(t, "../../../docs/reference/metrics.md", scope, helpTable(response.Body.String()))
		}
	})
}

// helpTable turns the help texts of a scrape into a Markdown table.
func helpTable(scrape string) string {
	var rows []string
	for line := range strings.SplitSeq(scrape, "\n") {
		if family, ok := strings.CutPrefix(line, "# HELP "); ok {
			name, help, _ := strings.Cut(family, " ")
			rows = append(rows, fmt.Sprintf("| `%s` | %s |\n", name, help))
		}
	}
	slices.Sort(rows)
	return "| metric | meaning |\n|---|---|\n" + strings.Join(rows, "")
}
