//go:build integration

package brokercfg

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
)

func TestNamedKeysAreDescribedAsInTheFullList(t *testing.T) {
	cfg := Config{}.WithDefaults()
	cfg.File = NewFile(map[string]string{"num.partitions": "1", "log.retention.hours": "168", "plugin.key": ""}, cfg, true)
	current := Dynamic{Config: &cfg, own: map[string]string{"log.retention.bytes": "4096"}}

	for kind, describe := range map[string]func(names ...string) []backend.ConfigValue{
		"broker": current.BrokerConfigs,
		"topic":  func(names ...string) []backend.ConfigValue { return current.TopicDefaults(3, names...) },
	} {
		t.Run(kind, func(t *testing.T) {
			all := describe()
			for _, want := range all {
				require.Equal(t, []backend.ConfigValue{want}, describe(want.Name))
			}
			require.Equal(t, all[:2], describe(all[1].Name, "no.such.key", all[0].Name, all[1].Name))
			require.Empty(t, describe("no.such.key"))

			forOne := testing.AllocsPerRun(10, func() { describe(all[0].Name) })
			forAll := testing.AllocsPerRun(10, func() { describe() })
			require.Less(t, forOne, forAll/5)
		})
	}
}

func TestDescribedOffsetsRetentionIsTheOneInEffect(t *testing.T) {
	for want, cfg := range map[string]Config{
		"10080":      {},
		"2147483647": {DataDir: "data"},
		"60":         {DataDir: "data", OffsetsRetention: time.Hour},
	} {
		cfg = cfg.WithDefaults()
		current := Dynamic{Config: &cfg}
		require.Equal(t, want, current.BrokerConfigs("offsets.retention.minutes")[0].Value)
	}
}
