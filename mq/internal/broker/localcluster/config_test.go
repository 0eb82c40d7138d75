//go:build integration

package localcluster

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func TestContradictorySettingsAreRefused(t *testing.T) {
	for want, cfg := range map[string]Config{
		"-1 brokers":                 {Brokers: -1},
		"is negative":                {MemoryBytesMax: -1},
		"for a cluster in memory":    {MemoryBytesMax: 1, Broker: brokercfg.Config{DataDir: "a"}},
		"set only the outer DataDir": {DataDir: "a", Broker: brokercfg.Config{DataDir: "b"}},
	} {
		cfg.FS = vfs.NewMem()
		_, err := Start(t.Context(), cfg)
		require.ErrorContains(t, err, want)
	}
}

func TestMemoryLimitCountsACopyForEachBroker(t *testing.T) {
	c := &Cluster{cfg: Config{MemoryBytesMax: 100}}
	c.mu.brokers = map[int32]*clusterBroker{}
	c.AddStopped()
	c.AddStopped()
	require.Empty(t, c.memoryFull(50))
	require.Contains(t, c.memoryFull(51), "MemoryBytesMax is 100")
}
