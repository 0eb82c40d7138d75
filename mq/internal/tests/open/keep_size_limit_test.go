//go:build integration

package open_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestFinishedJobsDoNotPushARetryOverASizeLimit(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		t.create("mail", "retention.bytes=8000000", "segment.bytes=1048576")
		q := t.queue(mq.JobQueue("mail"))
		require.NoError(t, q.Send(t.ctx, &mq.Message{ID: "failing"}))
		t.client.Go(func(ctx context.Context) error {
			return q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
				if m.ID == "failing" {
					return errors.New("down")
				}
				return nil
			})
		})

		for range 12 {
			for range 10 {
				require.NoError(t, q.Send(t.ctx, &mq.Message{Value: harness.Noise(100_000)}))
			}
			t.pass(6 * time.Minute)
		}
		require.EqualValues(t, 1, harness.Must(q.Info(t.ctx)).Unfinished())
	})
}
