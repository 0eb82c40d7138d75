//go:build integration

package client_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestAlterGroupConfigs(t *testing.T) {
	const session, interval = "consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, cluster *mq.Cluster, client *mq.Client) {
		sessionOf := func(group string) mq.ConfigEntry {
			all, err := client.DescribeGroupConfigs(ctx, group)
			require.NoError(t, err)
			return all[slices.IndexFunc(all, func(e mq.ConfigEntry) bool { return e.Name == session })]
		}
		unset := mq.ConfigEntry{Name: session, Value: "45000", Default: true, Source: "DEFAULT"}
		groups := []string{"g", ".", "..", "a/b", "a%2Fb", "\x00 ü😀"}
		for _, group := range groups {
			require.Equal(t, unset, sessionOf(group), "each name is a group of its own")
			require.NoError(t, client.AlterGroupConfigs(ctx, group, mq.ConfigChange{Name: session, Value: " 6000 "}))
		}
		for want, change := range map[string]mq.ConfigChange{
			`unknown group configuration "retention.ms"`:     {Name: "retention.ms", Value: "1"},
			`"6s", want a whole number from 1000 to 1800000`: {Name: session, Value: "6s"},
			"want less than " + session + ", which is 6000":  {Name: interval, Value: "6000"},
		} {
			err := client.AlterGroupConfigs(ctx, "g", change)
			require.ErrorIs(t, err, mq.ErrInvalidConfig)
			require.ErrorContains(t, err, want)
		}
		for _, group := range []string{"", strings.Repeat("g", 1025)} {
			require.ErrorIs(t, client.AlterGroupConfigs(ctx, group, mq.ConfigChange{Name: session, Value: "6000"}), mq.ErrInvalidRequest)
		}

		require.NoError(t, cluster.Kill(1))
		require.NoError(t, cluster.Restart(ctx, 1))
		for _, group := range groups {
			require.Equal(t, mq.ConfigEntry{Name: session, Value: "6000", Source: "DYNAMIC_GROUP"}, sessionOf(group))
			require.NoError(t, client.AlterGroupConfigs(ctx, group, mq.ConfigChange{Name: session, Delete: true}))
			require.Equal(t, unset, sessionOf(group))
		}
	})
}
