package backup_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestRestoredJobsKeepTheirNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		set := func(client *mq.Client, id, value string) *mq.Queue {
			q := must(client.NewQueue(mq.JobQueue("timers")))(t)
			require.NoError(t, q.Send(t.Context(), &mq.Message{ID: id, Replace: true, Value: []byte(value), Delay: time.Minute}))
			return q
		}
		original := mqtest.Start(t, oneBroker)
		client := original.Connect()
		set(client, "a", "old a")
		set(client, "b", "old b")
		set(client, "a", "new a")
		stream := must(writeWhile(t, client, backup.Config{}, func() {}))(t)
		require.NoError(t, original.Close())

		q := set(restored(t, stream).Connect(), "b", "new b")
		require.ElementsMatch(t, []string{"new a", "new b"}, receive(t, q, 2*time.Minute))
	})
}
