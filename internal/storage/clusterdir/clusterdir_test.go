package clusterdir

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyPlainIDsCount(t *testing.T) {
	require.Equal(t, Size{Brokers: 3, Servers: 1}, SizeOf([]string{"mq-1", "mq-3", "mq-2026", "mq-07", "mq-9.old", "8", "zk-1", "former-zk-2"}))
}
