//go:build integration

package client_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func fromNowOn(topic string) map[string]mq.ConsumerConfig {
	first := mq.TopicPartition{Topic: topic}
	return map[string]mq.ConsumerConfig{
		"no group":  {Topics: []string{topic}, AutoOffsetReset: mq.ResetLatest},
		"a group":   {Group: "g", Topics: []string{topic}, AutoOffsetReset: mq.ResetLatest},
		"partition": {Partitions: map[mq.TopicPartition]int64{first: mq.OffsetLatest}},
		"no commit": {Group: "g", Partitions: map[mq.TopicPartition]int64{first: mq.OffsetCommitted}, AutoOffsetReset: mq.ResetLatest},
	}
}

// slowLookups lets a write overtake every lookup of an offset that its caller does not wait for.
func (t *groupTest) slowLookups() {
	t.cluster.Inject(kmsg.ListOffsets, mqtest.Fault{Times: mqtest.Always, Optional: true, Handle: func(r *mqtest.Request) kmsg.Response {
		testwait.Sleep(200 * time.Millisecond)
		return r.Serve()
	}})
}

func TestLatestIsTheMomentOfNewConsumer(t *testing.T) {
	for _, topic := range []string{"t", "later"} {
		for name, cfg := range fromNowOn(topic) {
			t.Run(topic+", "+name, func(t *testing.T) {
				withGroupTest(t, 1, func(t *groupTest) {
					t.slowLookups()
					c := t.open(cfg)
					if topic == "later" {
						t.cluster.CreateTopic(topic, 1)
					}
					t.cluster.Produce(topic, "next")
					require.Equal(t, []string{"next"}, harness.Take(t, c, 1))
				})
			})
		}
	}
}

func TestLatestIsTheMomentOfSeek(t *testing.T) {
	withGroupTest(t, 1, func(t *groupTest) {
		c := t.member()
		harness.Take(t, c, 1)
		t.slowLookups()
		require.NoError(t, c.Seek(onlyPartition, mq.OffsetLatest))
		t.cluster.Produce("t", "next")
		require.Equal(t, []string{"next"}, harness.Take(t, c, 1))
	})
}

func TestOutageDelaysNewConsumersOnce(t *testing.T) {
	for name, outage := range map[string]func(t *groupTest) (end func()){
		"the broker is down": func(t *groupTest) func() {
			t.cluster.Kill(1)
			return func() { t.cluster.Restart(1) }
		},
		"lookups hang": func(t *groupTest) func() {
			return t.cluster.Inject(kmsg.ListOffsets, mqtest.Fault{Hold: true, Times: mqtest.Always}).Remove
		},
		"lookups fail": func(t *groupTest) func() {
			return t.cluster.Inject(kmsg.ListOffsets, mqtest.Fault{Err: mq.ErrLeaderNotAvailable, Times: mqtest.Always}).Remove
		},
	} {
		t.Run(name, func(t *testing.T) {
			withGroupTest(t, 1, func(t *groupTest) {
				cfg := fromNowOn("t")["no group"]
				end := outage(t)
				began := time.Now()
				for range 20 {
					t.open(cfg)
				}
				require.Less(t, time.Since(began), 2500*time.Millisecond)

				end()
				testwait.Sleep(10 * time.Second)
				t.slowLookups()
				c := t.open(cfg)
				t.cluster.Produce("t", "next")
				require.Equal(t, []string{"next"}, harness.Take(t, c, 1))
			})
		})
	}
}

func TestOfflineTopicCostsOtherTopicsNoEvent(t *testing.T) {
	withGroupTest(t, 1, func(t *groupTest) {
		t.cluster.Inject(kmsg.ListOffsets, mqtest.Fault{Topic: "out", Err: mq.ErrLeaderNotAvailable, Times: mqtest.Always})
		t.open(fromNowOn("out")["no group"])

		t.slowLookups()
		c := t.open(fromNowOn("t")["a group"])
		t.cluster.Produce("t", "next")
		require.Equal(t, []string{"next"}, harness.Take(t, c, 1))
	})
}
