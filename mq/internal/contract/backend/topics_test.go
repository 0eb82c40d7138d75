package backend

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

func TestInternalTopicsKeepTheirRecords(t *testing.T) {
	config := map[string]string{}
	require.Zero(t, GuardConfig(topicname.Offsets, config))
	require.Equal(t, "compact", config[CleanupPolicy])
	require.Equal(t, kerr.InvalidConfig, GuardConfig(topicname.Transactions, map[string]string{CleanupPolicy: "compact, delete"}).Code)
	require.Equal(t, kerr.InvalidConfig, GuardConfig(delay.Topic, map[string]string{"retention.ms": "1"}).Code)
	require.Zero(t, GuardConfig("t", map[string]string{CleanupPolicy: "delete"}))
	require.False(t, DeletesRecords(&metadata.Topic{Name: topicname.ShareState}, "delete"))
}

func TestOwnPolicyReplacesTheDefault(t *testing.T) {
	for policy, want := range map[string]bool{"compact": true, " delete , compact": false, "": false} {
		require.Equal(t, want, OnlyCompacted(&metadata.Topic{Config: map[string]string{CleanupPolicy: policy}}, "compact"), policy)
	}
	require.True(t, OnlyCompacted(new(metadata.Topic), "compact"))
}
