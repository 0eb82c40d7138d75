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

func TestRestoredQueueKeepsTheRulesOfIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		worker, sender := mq.JobQueue("jobs"), mq.JobQueue("jobs")
		worker.RetryBackoff = 10 * time.Minute
		sender.DuplicateWindow = time.Hour
		send := func(client *mq.Client, messages ...*mq.Message) *mq.Queue {
			require.NoError(t, must(client.NewQueue(sender))(t).Send(t.Context(), messages...))
			return must(client.NewQueue(worker))(t)
		}
		once := &mq.Message{ID: "once", Value: []byte("once")}
		version := func(value string) *mq.Message { return &mq.Message{ID: "sync", Replace: true, Value: []byte(value)} }
		charge := func(value string, replace bool) *mq.Message {
			return &mq.Message{ID: "charge", Key: []byte("k"), Replace: replace, Value: []byte(value), Delay: time.Minute}
		}

		original := mqtest.Start(t, oneBroker)
		client := original.Connect()
		q := send(client, once, version("bad"), charge("planned", false))
		require.ElementsMatch(t, []string{"once", "bad"}, receive(t, q, time.Second))
		stream := must(writeWhile(t, client, backup.Config{}, func() {}))(t)
		require.NoError(t, original.Close())

		q = send(restored(t, stream).Connect(), once, version("mended"), charge("moved", true))
		require.ElementsMatch(t, []string{"mended", "moved"}, receive(t, q, 11*time.Minute))
	})
}
