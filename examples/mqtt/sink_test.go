package main

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// The service starts three times: with a backlog, with further readings, and after its database was cleared.
func TestEachReadingIsStoredOnce(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	db, err := openDatabase(ctx, filepath.Join(dir, "rooms.db"))
	require.NoError(t, err)
	defer db.Close()

	serve := func(values ...string) (stored int) {
		client, err := mq.Open(ctx, "file:"+filepath.Join(dir, "broker"))
		require.NoError(t, err)
		producer, err := client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true})
		require.NoError(t, err)
		var records []*mq.Record
		for i, value := range values {
			records = append(records, &mq.Record{Topic: "temperatures", Key: fmt.Appendf(nil, "rooms/%d/temperature", i%7), Value: []byte(value)})
		}
		require.NoError(t, producer.SendSync(ctx, records...))

		require.NoError(t, startSink(client, db))
		require.NoError(t, client.Run(ctx, func(ctx context.Context) error { return client.WaitIdle(ctx) }))
		require.NoError(t, db.QueryRowContext(ctx, "SELECT count(*) FROM readings").Scan(&stored))
		return stored
	}

	require.Equal(t, 3, serve("18", "warm", "19.5", "NaN", "21"))
	require.Equal(t, 5, serve("20", "20"))
	_, err = db.ExecContext(ctx, "DELETE FROM readings; DELETE FROM positions")
	require.NoError(t, err)
	require.Equal(t, 5, serve())
}
