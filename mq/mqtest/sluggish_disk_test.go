package mqtest_test

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// sluggishCluster has three brokers and a topic of 24 partitions. The syncs of broker 3 take a time that the test sets,
// and any number of them may overlap.
type sluggishCluster struct {
	*mq.Cluster
	log      testlog.Buffer
	syncTime atomic.Int64
	client   *mq.Client
	producer *mq.Producer
}

func startSluggishCluster(t *testing.T) *sluggishCluster {
	c := &sluggishCluster{}
	disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpSync && strings.Contains(op.Name, "mq-3") {
			time.Sleep(time.Duration(c.syncTime.Load())) // virtual
		}
		return nil
	})
	var err error
	c.Cluster, err = mq.StartCluster(t.Context(), mq.ClusterConfig{Servers: 1, DataDir: "data", FS: disk, Logger: c.log.Logger()})
	require.NoError(t, err)
	t.Cleanup(func() {
		c.syncTime.Store(0)
		_ = c.Close()
	})

	c.client, err = c.Connect(t.Context())
	require.NoError(t, err)
	require.NoError(t, c.client.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Partitions: 24, Replicas: 3}))
	c.producer, err = c.client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	c.sendFor(t, 10*time.Second)
	return c
}

// sendFor sends ten records a second, and returns the longest time that one took.
func (c *sluggishCluster) sendFor(t *testing.T, span time.Duration) (longest time.Duration) {
	var mu sync.Mutex
	var sends sync.WaitGroup
	for i := range span / (100 * time.Millisecond) {
		sends.Go(func() {
			began := time.Now()
			if err := c.producer.SendSync(t.Context(), &mq.Record{Topic: "t", Key: fmt.Append(nil, i)}); err != nil {
				t.Error(err)
			}
			mu.Lock()
			defer mu.Unlock()
			longest = max(longest, time.Since(began))
		})
		time.Sleep(100 * time.Millisecond) // virtual
	}
	sends.Wait()
	return longest
}

// Such a disk keeps finishing syncs, as a busy one does. Its syncs of directories are quick, so a test write takes 5 s.
func TestClusterGoesOnWithoutADiskWhoseSyncsTakeSeconds(t *testing.T) {
	for name, stepsUp := range map[string]time.Duration{"at once": 1, "gradually": 10} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startSluggishCluster(t)
				go func() {
					for step := range stepsUp {
						c.syncTime.Store(int64(5 * time.Second * (step + 1) / stepsUp))
						time.Sleep(time.Second) // virtual
					}
				}()
				require.Less(t, c.sendFor(t, 25*time.Second), 15*time.Second, "in the bubble's time")

				require.Less(t, c.sendFor(t, time.Minute), 100*time.Millisecond, "in the bubble's time")
				require.Equal(t, []int32{1, 2}, c.InSync("t", 0))
				require.EqualValues(t, 1, c.Broker(3).Stats().Resignations)
			})
		})
	}
}

func TestDiskThatStaysSlowIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSluggishCluster(t)
		c.syncTime.Store(int64(300 * time.Millisecond))
		c.sendFor(t, 90*time.Second)

		require.Equal(t, 1, c.log.Count("level=WARN"), c.log.String())
		require.Regexp(t, "a disk has been slow for a minute.*mq-3", c.log.String())
		require.Regexp(t, "mq-3 is on a slow disk", c.Broker(3).HealthDetails())
		require.Empty(t, c.Broker(1).HealthDetails())
		require.NoError(t, c.Health())
		require.Equal(t, []int32{1, 2, 3}, c.InSync("t", 0))
	})
}

// Most of the periods over which syncs are averaged have no record.
func TestSlowDiskOfAQuietServiceIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSluggishCluster(t)
		c.syncTime.Store(int64(300 * time.Millisecond))
		for range 3 {
			require.NoError(t, c.producer.SendSync(t.Context(), &mq.Record{Topic: "t"}))
			time.Sleep(30 * time.Second) // virtual
		}
		require.Regexp(t, "mq-3 is on a slow disk", c.Broker(3).HealthDetails())

		c.syncTime.Store(0)
		time.Sleep(30 * time.Second) // virtual
		require.Empty(t, c.Broker(3).HealthDetails())
	})
}

// Broker 3 needs over a second to delete. The call waits for that, and the same client's other records do not.
func TestDeleteRecordsWaitsForFollowersAndDelaysNoSend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSluggishCluster(t)
		topics := []mq.TopicSpec{{Name: "old", Assignment: [][]int32{{1, 2, 3}}}, {Name: "live", Assignment: [][]int32{{1, 2}}}}
		require.NoError(t, c.client.CreateTopics(t.Context(), topics...))
		require.NoError(t, c.producer.SendSync(t.Context(), &mq.Record{Topic: "old"}, &mq.Record{Topic: "old"}, &mq.Record{Topic: "live"}))
		c.syncTime.Store(int64(time.Second))

		var sent atomic.Bool
		time.AfterFunc(100*time.Millisecond, func() {
			began := time.Now()
			err := c.producer.SendSync(t.Context(), &mq.Record{Topic: "live"})
			sent.Store(err == nil && time.Since(began) < 100*time.Millisecond)
		})
		_, err := c.client.DeleteRecords(t.Context(), "old", map[int32]int64{0: 1})
		require.NoError(t, err)
		require.True(t, sent.Load())

		for _, replica := range c.Broker(3).Stats().Replicas {
			if replica.Topic == "old" {
				require.EqualValues(t, 1, replica.LogStart)
				return
			}
		}
		require.Fail(t, "broker 3 has no replica")
	})
}
