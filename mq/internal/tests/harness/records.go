package harness

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// ProduceAll sends n records to partition 0, waits, and returns their errors.
func ProduceAll(t testing.TB, p *mq.Producer, topic string, n int) []error {
	t.Helper()
	ctx := context.Background()
	errs := make([]error, n)
	for i := range n {
		require.NoError(t, p.Send(ctx, &mq.Record{Topic: topic, Value: fmt.Appendf(nil, "v%03d", i)}, func(_ *mq.Record, err error) { errs[i] = err }))
		if i%3 == 2 {
			synctest.Wait() // so that there are several batches
		}
	}
	require.NoError(t, p.Flush(ctx))
	return errs
}

// TxnProducer returns a producer with the TransactionalID "txn".
func TxnProducer(t *testing.T, c *mq.Client) *mq.Producer {
	t.Helper()
	p, err := c.NewProducer(mq.ProducerConfig{TransactionalID: "txn"})
	require.NoError(t, err)
	return p
}

// NumberHeader returns a header with a decimal number.
func NumberHeader(key string, n int64) mq.Header {
	return mq.Header{Key: key, Value: strconv.AppendInt(nil, n, 10)}
}

// HeaderText returns the value of a record's header, or "".
func HeaderText(r *mq.Record, key string) string {
	value, _ := r.Header(key)
	return string(value)
}

// FirstRecord starts a consumer and waits for its first result. It returns nil if that is a record, and otherwise the
// error.
func FirstRecord(ctx context.Context, client *mq.Client, cfg mq.ConsumerConfig) error {
	c, err := client.NewConsumer(cfg)
	if err != nil {
		return err
	}
	defer c.Close()
	for _, err := range c.Records(ctx) {
		return err
	}
	return ctx.Err()
}

// Take reads and finishes n records.
func Take(t testing.TB, c *mq.Consumer, n int) []string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var values []string
	for r, err := range c.Records(ctx) {
		require.NoError(t, err)
		values = append(values, string(r.Value))
		if len(values) == n {
			cancel() // a break would not finish a group's record
		}
	}
	require.Len(t, values, n)
	return values
}
