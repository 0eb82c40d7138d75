package backup_test

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// One key is cancelled before the backup, and another after the restore. Both have long backlogs.
func TestRestoreRevivesNoJobOfACancelledKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const jobs = 11_000
		cfg := mq.JobQueue("jobs")
		cfg.OrderByKey = true
		cfg.DeliveriesMax = 1
		original := mqtest.Start(t, oneBroker)
		client := original.Connect()
		q := must(client.NewQueue(cfg))(t)
		send := func(key, value string, delay time.Duration) {
			require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte(key), Value: []byte(value), Delay: delay}))
		}
		send("A", "bad", 0)
		send("B", "bad", 0)
		receive(t, q, 2*time.Second)

		var messages []*mq.Message
		for i := range jobs {
			value := []byte(strconv.Itoa(i))
			messages = append(messages, &mq.Message{Key: []byte("B"), Value: value}, &mq.Message{Key: []byte("A"), Value: value})
		}
		require.NoError(t, q.Send(t.Context(), messages...))
		send("A", "delayed", time.Minute)
		send("B", "delayed", time.Minute)
		require.Equal(t, jobs+2, must(q.CancelKey(t.Context(), "A"))(t))
		send("A", "new", 0)
		stream := must(writeWhile(t, client, backup.Config{}, func() {}))(t)
		require.NoError(t, original.Close())

		q = must(restored(t, stream).Connect().NewQueue(cfg))(t)
		require.Equal(t, jobs+2, must(q.CancelKey(t.Context(), "B"))(t))
		require.Equal(t, []string{"new"}, receive(t, q, 2*time.Minute))
		require.Zero(t, must(q.Info(t.Context()))(t).Dead)
	})
}

// The marks are too scattered for ranges. The letters stay in the log, so only the marks keep them from a redrive.
func TestRestoreRevivesNoScatteredDeadLetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const letters = 9000
		original := mqtest.Start(t, oneBroker)
		client := original.Connect()
		q := must(client.NewQueue(mq.JobQueue("jobs")))(t)
		require.NoError(t, q.Declare(t.Context()))
		p := must(client.NewProducer(mq.ProducerConfig{}))(t)
		headers := []mq.Header{{Key: "__dlq.errors.topic", Value: []byte("jobs")}, {Key: "__dlq.errors.group", Value: []byte("jobs")}}
		for i := range 2 * letters {
			letter := &mq.Record{Topic: "dlq.jobs", Key: []byte{"AB"[i%2]}, Headers: headers}
			require.NoError(t, p.Send(t.Context(), letter, nil))
		}
		require.NoError(t, p.Flush(t.Context()))
		require.Equal(t, letters, must(q.CancelKey(t.Context(), "B"))(t))
		stream := must(writeWhile(t, client, backup.Config{}, func() {}))(t)
		require.NoError(t, original.Close())

		q = must(restored(t, stream).Connect().NewQueue(mq.JobQueue("jobs")))(t)
		require.EqualValues(t, letters, must(q.Info(t.Context()))(t).Dead)
		require.Equal(t, letters, must(q.Redrive(t.Context()))(t))
		require.Zero(t, must(q.CancelKey(t.Context(), "B"))(t))
	})
}
