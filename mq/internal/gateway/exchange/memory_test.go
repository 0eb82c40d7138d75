//go:build integration

package exchange

import (
	"crypto/rand"
	"log/slog"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// Earlier releases limited these only by their counts, and allowed 256 MiB of messages in exclusive queues.
func TestDefaultBudgetHasSpaceForEveryCountAtOnce(t *testing.T) {
	if strconv.IntSize == 32 {
		t.Skip("with 32 bits the budget grows less, so that its sum fits into an int")
	}
	cfg, err := Config{ConnectionsMax: 10_000}.Check("AMQP")
	require.NoError(t, err)
	b := (&Broker{cfg: cfg, ctx: t.Context(), limits: gateway.NewLimitLog("AMQP", slog.Default())}).newBackend()
	objects, others := b.budget.Account("").ForObjects(), b.budget.Account("")

	for range cfg.ConnectionsMax {
		require.NoError(t, objects.Grant(connectionBytes+gateway.UsualTransportBytes))
		require.NoError(t, others.Grant(2*ChannelBytes))
	}
	for range cfg.QueuesMax {
		require.NoError(t, objects.Grant(receiverBytes))
	}
	require.NoError(t, others.Grant(cfg.BindingsMax*consumerBytes))

	declared := &entry{Binding: &topology.Binding{Key: rand.Text()}}
	declared.stat.DataLength = 400
	for range 2 * (cfg.QueuesMax + cfg.BindingsMax) {
		b.catalog.memory.replace(nil, declared)
	}
	require.NoError(t, b.catalog.memory.admit(declared.Znode))

	require.NoError(t, others.Grant(256<<20))
	require.False(t, others.Tight())
}
