//go:build integration

package open_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// A quiet topic never fills a segment, and a busy one fills many between two checks of retention.
func TestRetentionFreesMemoryWhileEventsKeepComing(t *testing.T) {
	for _, option := range []string{"retention=20s", "log.retention.ms=20000"} {
		t.Run(option, func(t *testing.T) { testRetentionFreesMemory(t, "mem:?"+option) })
	}
}

func testRetentionFreesMemory(t *testing.T, address string) {
	inMemory(t, address, func(t *idleTest) {
		t.topic("quiet", 1)
		t.topic("busy", 1)
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "kept", Configs: map[string]string{"retention.ms": "-1"}}))
		t.produce("kept", 1)
		jobs := t.queue(mq.JobQueue("mail"), &mq.Message{}, &mq.Message{Delay: time.Minute})
		go jobs.Receive(t.ctx, func(context.Context, *mq.Message) error { return mq.Postpone(time.Hour) })
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
		disk := t.client.Embedded().Disk(1)
		empty := disk.Used()

		const seconds = 150
		value := harness.Noise(512 << 10)
		for range seconds {
			require.NoError(t, producer.SendSync(t.ctx, &mq.Record{Topic: "quiet"}, &mq.Record{Topic: "busy", Value: value}))
			require.NoError(t, retry.Sleep(t.ctx, time.Second))
			require.Less(t, disk.Used()-empty, int64(50*len(value)))
		}

		startOf := func(topic string) int64 {
			return harness.Must(t.client.ListOffsets(t.ctx, topic, mq.OffsetEarliest))[0].Offset
		}
		require.InDelta(t, 25, seconds-startOf("quiet"), 5, "records that are kept")
		require.InDelta(t, 25, seconds-startOf("busy"), 5, "records that are kept")
		require.Zero(t, startOf("kept"))
		require.EqualValues(t, 2, harness.Must(jobs.Info(t.ctx)).Unfinished())
		require.NotContains(t, t.log.String(), "level=WARN")
	})
}

func TestBrokerInMemoryWarnsOfItsSize(t *testing.T) {
	if testing.Short() {
		t.Skip("takes 300 MB of memory")
	}
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("small", 1)
		t.topic("orders", 1)
		t.produce("small", 1)
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
		value := harness.Noise(512 << 10)
		sendMiB := func(n int) {
			for range 2 * n {
				require.NoError(t, producer.SendSync(t.ctx, &mq.Record{Topic: "orders", Value: value}))
			}
			require.NoError(t, retry.Sleep(t.ctx, time.Millisecond))
		}

		sendMiB(250)
		require.NotContains(t, t.log.String(), "level=WARN")
		sendMiB(20)
		require.Equal(t, 1, t.log.Count("level=WARN"))
		require.Regexp(t, `"largest topic"=orders .*mem:\?retention=`, t.log.String())
	})
}
