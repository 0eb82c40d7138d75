package kafkaclients

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// kafkaFlow is one story, told to any target.
type kafkaFlow struct {
	name  string
	needs string // what a target may lack
	run   func(t *testing.T, tg *harness.KafkaTarget)
}

// runFlows tells all flows, one after the other, to one target.
func runFlows(t *testing.T, tg *harness.KafkaTarget, flows []kafkaFlow) {
	for _, f := range flows {
		t.Run(f.name, func(t *testing.T) {
			if reason, lacks := tg.Lacks[f.needs]; lacks {
				t.Skipf("%s: %s", tg.Name, reason)
			}
			f.run(t, tg)
		})
	}
}

// startKfake starts franz-go's fake cluster. It does not replicate, and its brokers do not die.
func startKfake(t testing.TB, brokers int, opts ...kfake.Opt) *harness.KafkaTarget {
	t.Helper()
	c, err := kfake.NewCluster(append([]kfake.Opt{kfake.NumBrokers(brokers), kfake.SleepOutOfOrder()}, opts...)...)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return &harness.KafkaTarget{Name: "kfake", Seeds: c.ListenAddrs(), Brokers: brokers, Replication: 1, Lacks: map[string]string{
		"old Produce": "it is not listed, so librdkafka compresses nothing",
	}}
}
