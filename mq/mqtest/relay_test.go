package mqtest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// The isolated leader goes on answering the subscriber.
func TestRelayLeavesALeaderThatIsCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
		defer cancel()
		c := mqtest.Start(t)
		r, err := c.Connect().OpenRelay(ctx, "news")
		require.NoError(t, err)
		told, tell := context.WithCancelCause(ctx)
		defer tell(nil)
		_, err = r.Subscribe(ctx, mq.SubscriptionConfig{OnError: tell}, func(context.Context, *mq.Message) error { return nil })
		require.NoError(t, err)
		c.Isolate(c.WaitLeader("news", 0))
		<-told.Done()
		require.ErrorIs(t, context.Cause(told), mq.ErrMessagesLost)
	})
}
