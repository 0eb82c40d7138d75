package kafkadiff

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/results"
)

func TestApacheKafkaRefusesSchedulesAndCallsByKey(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a JVM")
	}
	apache := &harness.KafkaTarget{Name: "apache", Seeds: harness.StartKraftKafkasAs(t, "4.4.0", 1, true).Addrs, Brokers: 1, Replication: 1}
	client, ctx := apache.Connect(t), harness.Context(t)
	q, err := client.NewQueue(mq.JobQueue("reports"))
	require.NoError(t, err)

	schedule := &mq.Message{ID: "daily", Repeat: &mq.Schedule{Every: time.Hour}}
	require.ErrorIs(t, q.Send(ctx, &mq.Message{Value: []byte("beside the schedule")}, schedule), errors.ErrUnsupported)
	require.NoError(t, q.Send(ctx, &mq.Message{Key: []byte("tenant"), Value: []byte("kept")}))

	var findErr error
	for _, err := range q.FindKey(ctx, "tenant") {
		findErr = err
	}
	require.ErrorIs(t, findErr, errors.ErrUnsupported)
	_, err = q.CancelKey(ctx, "tenant")
	require.ErrorIs(t, err, errors.ErrUnsupported)
	_, err = results.Open[int, int](ctx, client, q, time.Hour)
	require.ErrorIs(t, err, errors.ErrUnsupported)

	var first string
	for m, err := range q.Messages(ctx) {
		require.NoError(t, err)
		first = string(m.Value)
		break
	}
	require.Equal(t, "kept", first)
}
