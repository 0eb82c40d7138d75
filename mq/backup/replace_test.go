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

func TestRestoredScheduleTicksOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		original := mqtest.Start(t, oneBroker)
		client := original.Connect()
		q := must(client.NewQueue(mq.JobQueue("reports")))(t)
		synctest.Sleep(10 * time.Second)
		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "s", Value: []byte("tick"), Repeat: &mq.Schedule{Every: time.Minute}}))
		require.Len(t, receive(t, q, 2*time.Minute), 2)
		stream := must(writeWhile(t, client, backup.Config{}, func() {}))(t)
		require.NoError(t, original.Close())

		synctest.Sleep(time.Hour)
		q = must(restored(t, stream).Connect().NewQueue(mq.JobQueue("reports")))(t)
		require.Len(t, receive(t, q, 3*time.Minute), 4, "the latest of the hour's ticks, and three more")
		require.EqualValues(t, 1, must(q.Info(t.Context()))(t).Schedules)
		require.Equal(t, 1, must(q.Cancel(t.Context(), "s"))(t))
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
