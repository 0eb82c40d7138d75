//go:build integration

package server_test

import (
	"net/http"
	"net/http/httptest"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// diskMetric returns a series of the broker's data directory.
func (b *bus) diskMetric(name string) float64 {
	response := httptest.NewRecorder()
	b.cluster.Broker(1).MetricsHandler().ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/metrics?scope=broker", nil))
	series := regexp.MustCompile(`vivarium_disk_` + name + `\{dir=".*mq-1"\} (.*)`).FindStringSubmatch(response.Body.String())
	require.NotNil(b, series, name)
	value, err := strconv.ParseFloat(series[1], 64)
	require.NoError(b, err)
	return value
}

func TestMetricsOfSyncs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const syncTime = 20 * time.Millisecond
		var syncs atomic.Int64
		b := startBus(t, realDisk{vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if (op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir) && strings.Contains(op.Name, "mq-1") {
				time.Sleep(syncTime) // virtual
				syncs.Add(1)
			}
			return nil
		})}, "data")
		synctest.Wait()
		syncs.Store(0)
		count, seconds := b.diskMetric("syncs_total"), b.diskMetric("sync_seconds_total")
		require.Zero(t, b.diskMetric("redo_log_in_use"))

		b.fill("events", busyPartitions)
		b.write("events", busyPartitions)
		synctest.Wait()
		require.EqualValues(t, 1, b.diskMetric("redo_log_in_use"))
		require.EqualValues(t, syncs.Load(), b.diskMetric("syncs_total")-count)
		require.InDelta(t, float64(syncs.Load())*syncTime.Seconds(), b.diskMetric("sync_seconds_total")-seconds, 1e-6)
	})
}
