//go:build integration

package exchange_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

func TestLongWaitForALockIsLogged(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		var log testlog.Buffer
		c := s.startWith(exchange.Config{Logger: log.Logger()}).connect()
		holder, err := s.cluster.Ensemble().Connect(s.ctx)
		require.NoError(s, err)
		_, err = holder.Create(s.ctx, "/amqp/locks/queues:"+topology.Key("/", "q"), nil, zk.Ephemeral)
		require.NoError(s, err)
		time.AfterFunc(7*time.Second, func() { _ = holder.Close() })

		c.declare("q")
		require.Regexp(s, "waits for a lock.*cure=", log.String())
	})
}
