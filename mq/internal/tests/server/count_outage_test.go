//go:build integration

package server_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestCountGivesUpSoonOnAnyTopicWithoutALeader(t *testing.T) {
	for _, topic := range []string{"letters", share.LevelTopic("jobs", 1), delay.Topic} {
		t.Run(topic, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := mqtest.Start(t, mq.ClusterConfig{Brokers: 3, Servers: 1})
				client := c.Connect()
				cfg := mq.JobQueue("jobs")
				cfg.DeadLetters = "letters"
				cfg.Priorities = 2
				q := harness.Must(client.NewQueue(cfg))
				require.NoError(t, q.Declare(t.Context()))
				require.NoError(t, q.Send(t.Context(), &mq.Message{Delay: time.Hour}))
				require.NoError(t, client.Reassign(t.Context(), map[mq.TopicPartition][]int32{{Topic: topic}: {3}}))
				testwait.Until(t, "one replica is left", func() bool { return len(c.InSync(topic, 0)) == 1 })
				c.Kill(3)
				testwait.Sleep(30 * time.Second)

				began := time.Now()
				_, err := q.Info(t.Context())
				require.ErrorIs(t, err, mq.ErrLeaderNotAvailable)
				require.Less(t, time.Since(began), 15*time.Second)
			})
		})
	}
}
