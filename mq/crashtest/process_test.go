package crashtest

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// A service may take ErrClosed under a live context for a mistake of its own.
func TestCrashEndsTheContextBeforeTheClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		p := &Process{Name: "billing-1", host: "billing-1.1", cluster: mqtest.Start(t), dead: make(chan struct{})}
		p.cancel = func() {
			synctest.Wait() // lets the earlier steps of the crash take effect
			cancel()
		}
		client, err := p.Connect(ctx)
		require.NoError(t, err)
		consumer, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"orders"}})
		require.NoError(t, err)

		go p.kill()
		err = consumer.Handle(t.Context(), mq.HandleConfig{}, func(context.Context, *mq.Record) error { return nil })
		assert.ErrorIs(t, err, mq.ErrClosed)
		assert.Error(t, ctx.Err())
	})
}
