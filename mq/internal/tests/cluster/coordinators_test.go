//go:build integration

package cluster

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// An internal topic waits for as many brokers as its replication factor, as in Kafka, and the log names the setting.
func TestCoordinatorsWaitForEnoughBrokers(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		log := &testlog.Buffer{}
		c := startTestCluster(ctx, t, localcluster.Config{
			Brokers: 2, Servers: 1, Logger: slog.New(slog.NewTextHandler(log, nil)), Broker: brokercfg.Config{OffsetsTopicReplicationFactor: 3, TxnTopicReplicationFactor: 3},
		})
		find := func(id int32) (codes [2]kerr.Code) {
			_, codes[0] = c.Broker(id).Groups().Coordinator(ctx, "g")
			_, codes[1] = c.Broker(id).Txns().TxnCoordinator(ctx, "x")
			return codes
		}
		for _, id := range []int32{1, 2, 1, 2} {
			require.Equal(t, [2]kerr.Code{kerr.CoordinatorNotAvailable, kerr.CoordinatorNotAvailable}, find(id))
		}
		for _, key := range []string{"offsets.topic.replication.factor", "transaction.state.log.replication.factor"} {
			require.Equal(t, 2, strings.Count(log.String(), key+"=3 brokers=2"), "once by each broker: %s", log)
		}
	})
}
