package harness

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/mq"
)

// ConsumeN reads n records.
func ConsumeN(t testing.TB, cl *mq.Client, n int, cfg mq.ConsumerConfig) []*mq.Record {
	t.Helper()
	c, err := cl.NewConsumer(cfg)
	require.NoError(t, err)
	defer c.Close()
	return ReadN(t, c, n)
}

// ReadN reads n records from c.
func ReadN(t testing.TB, c *mq.Consumer, n int) []*mq.Record {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	var got []*mq.Record
	for r, err := range c.Records(ctx) {
		require.NoError(t, err)
		got = append(got, r)
		if len(got) == n {
			cancel() // a break would not finish a group's record
		}
	}
	require.Len(t, got, n)
	return got
}

// KeptRecord is a record that compaction has left.
type KeptRecord struct {
	offset     int64
	Key, Value string
	Tombstone  bool
}

// ReadKept reads a partition up to the record at last, and returns the records below end.
func ReadKept(t *testing.T, addr, topic string, end, last int64) (kept []KeptRecord) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().AtStart()}}))
	require.NoError(t, err)
	defer cl.Close()
	for {
		f := cl.PollFetches(Context(t))
		require.NoError(t, f.Err())
		for _, r := range f.Records() {
			if r.Offset == last {
				return kept
			}
			if r.Offset < end {
				kept = append(kept, KeptRecord{r.Offset, string(r.Key), string(r.Value), r.Value == nil})
			}
		}
	}
}

// Franz gives a client of franz-go.
func (tg *KafkaTarget) Franz(t testing.TB, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	opts = append([]kgo.Opt{kgo.SeedBrokers(tg.Seeds...), kgo.FetchMaxWait(200 * time.Millisecond)}, opts...)
	if tg.Network != nil {
		opts = append(opts, kgo.Dialer(tg.Network.DialContext))
	}
	cl, err := kgo.NewClient(append(opts, tg.Login.franz()...)...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return cl
}

// FromTopic configures a consumer of a whole topic.
func FromTopic(topic string) mq.ConsumerConfig { return mq.ConsumerConfig{Topics: []string{topic}} }
