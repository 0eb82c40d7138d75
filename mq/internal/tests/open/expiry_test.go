//go:build integration

package open_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// A partition that starts for the expiry cannot tell the rest of the job's wait from a durable lock.
func TestWaitingJobWithDurableLocksExpiresWithoutAReceiver(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		mail := mq.JobQueue("mail")
		mail.DurableLocks = true
		mail.LockDuration = time.Minute
		t.send(mail, &mq.Message{TTL: 90 * time.Second})
		require.Len(t, t.handle(mail, mq.Postpone(2*time.Minute)), 1)

		t.pass(2 * time.Minute)
		require.Equal(t, 1, t.left("dlq.mail"))
		require.Zero(t, harness.Must(t.queue(mail).Info(t.ctx)).Unfinished())
	})
}
