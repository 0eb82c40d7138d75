package server

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/gateway"
)

func TestDefaultBudgetAdmitsConnectionsMaxWebSockets(t *testing.T) {
	const browserBytes = 100 << 10
	g := Gateway{cfg: Config{ConnectionsMax: 3000}, limits: gateway.NewLimitLog("MQTT", slog.New(slog.DiscardHandler))}
	g.openBudgets()

	for range g.cfg.ConnectionsMax {
		require.NoError(t, g.connectionBudget.Account("").Grant(connectionBytes+browserBytes))
	}
}
