//go:build integration

package queue_test

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// These tests bound the load that a queue puts on Apache Kafka.

const apacheBatchBytes = 16 << 10

func kilobyteJobs(delay time.Duration) []*mq.Message {
	return slices.Repeat([]*mq.Message{{Value: make([]byte, 1000), Delay: delay}}, 300)
}

// largestBatch declares the queue mail, and returns the size of the largest batch that it gets during write.
func (d *disguised) largestBatch(write func()) (size int) {
	_, q := d.open(mq.JobQueue("mail"), false)
	require.NoError(d, q.Declare(d.Context()))

	// The delay lets the batches fill.
	writes := d.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "mail", Delay: time.Millisecond, Times: mqtest.Always})
	defer writes.Remove()
	write()

	for _, r := range writes.Requests() {
		for _, topic := range r.Body.(*kmsg.ProduceRequest).Topics {
			for _, partition := range topic.Partitions {
				size = max(size, len(partition.Records))
			}
		}
	}
	return size
}

func TestApacheGetsSmallBatchesOfJobs(t *testing.T) {
	for name, write := range map[string]func(d *disguised){
		"sent": func(d *disguised) {
			_, q := d.open(mq.JobQueue("mail"), false)
			d.send(q, kilobyteJobs(0)...)
		},
		"sent by a plain queue": func(d *disguised) {
			_, q := d.open(mq.QueueConfig{Name: "desk", Topic: "mail"}, false)
			d.send(q, kilobyteJobs(0)...)
		},
		"moved": func(d *disguised) {
			_, q := d.work(mq.JobQueue("mail"), nil)
			d.send(q, kilobyteJobs(time.Second)...)
			require.Len(d, d.ranAfter(time.Minute), 300)
		},
		"requests": func(d *disguised) {
			client, _ := d.open(mq.JobQueue("mail"), false)
			for _, request := range kilobyteJobs(0) {
				go func() { _, _ = client.Request(d.Context(), "mail", request) }()
			}
			d.cluster.WaitRecords("mail", 300)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withDisguisedBroker(t, func(d *disguised) {
				size := d.largestBatch(func() { write(d) })
				require.LessOrEqual(d, size, apacheBatchBytes)
				require.Greater(d, size, apacheBatchBytes/2)
			})
		})
	}
}

func TestApacheTakesAJobLargerThanABatch(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		_, q := d.work(mq.JobQueue("mail"), failOnce)
		d.send(q, &mq.Message{ID: "small"}, &mq.Message{ID: "large", Value: make([]byte, 500_000)})
		require.ElementsMatch(d, []string{"small/1", "large/1", "small/2", "large/2"}, d.ranAfter(time.Minute))
	})
}

func TestApacheGetsLargeBatchesFromAProducer(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		producer, err := d.cluster.Connect().NewProducer(mq.ProducerConfig{})
		require.NoError(d, err)
		var records []*mq.Record
		for _, job := range kilobyteJobs(0) {
			records = append(records, &mq.Record{Topic: "mail", Value: job.Value})
		}
		size := d.largestBatch(func() { require.NoError(d, producer.SendSync(d.Context(), records...)) })
		require.Greater(d, size, apacheBatchBytes)
	})
}

func TestOurBrokersGetLargeBatchesOfJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &disguised{T: t, cluster: mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})}
		_, q := d.open(mq.JobQueue("mail"), true)
		require.Greater(t, d.largestBatch(func() { d.send(q, kilobyteJobs(0)...) }), apacheBatchBytes)
	})
}

// dialCounter is a network that counts the connections opened through it.
type dialCounter struct {
	mq.Network
	dials atomic.Int64
}

func (n *dialCounter) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	n.dials.Add(1)
	return n.Network.DialContext(ctx, network, address)
}

func TestApacheMoverKeepsItsConnectionAndIsPunctual(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		const jobs, delay = 100, 5 * time.Second
		network := &dialCounter{Network: d.cluster.Network}
		client, err := d.cluster.ConnectWith(d.Context(), mq.ClientConfig{RetryTopics: true, Network: network, Logger: d.log.Logger()})
		require.NoError(d, err)
		defer client.Close()
		q, err := client.NewQueue(mq.JobQueue("mail"))
		require.NoError(d, err)

		lateness := make(chan time.Duration, jobs)
		client.Go(func(ctx context.Context) error {
			return q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
				sent, err := time.Parse(time.RFC3339Nano, m.ID)
				lateness <- time.Since(sent) - delay
				return err
			})
		})
		send := func() { d.send(q, &mq.Message{ID: time.Now().Format(time.RFC3339Nano), Delay: delay}) }
		send()
		<-lateness // the worker has all its connections

		before := network.dials.Load()
		for range jobs {
			send()
			testwait.Sleep(70 * time.Millisecond)
		}
		for range jobs {
			late := <-lateness
			require.GreaterOrEqual(d, late, time.Duration(0))
			require.Less(d, late, 1600*time.Millisecond, "the shortest step, a pause and a round")
		}
		require.Equal(d, before, network.dials.Load())
	})
}

func TestApacheMoverDoesNotWaitForFollowers(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		// This is how Apache Kafka responds while a follower does not fetch.
		d.cluster.Inject(kmsg.DeleteRecords, mqtest.Fault{Times: mqtest.Always, Handle: func(r *mqtest.Request) kmsg.Response {
			r.Serve()
			select {
			case <-time.After(time.Duration(r.Body.(*kmsg.DeleteRecordsRequest).TimeoutMillis) * time.Millisecond):
			case <-r.Context().Done():
			}
			return r.Refuse(mq.ErrRequestTimedOut)
		}})
		client, q := d.work(mq.JobQueue("mail"), nil)
		d.send(q, slices.Repeat([]*mq.Message{{Delay: time.Second}}, 1200)...) // three rounds
		require.Equal(d, 1200, len(d.ranAfter(10*time.Second)))
		require.Empty(d, d.cluster.Records(waitingTopic))
		require.Zero(d, d.log.Count("cannot be moved"))

		ctx, cancel := context.WithTimeout(d.Context(), time.Minute)
		defer cancel()
		_, err := client.DeleteRecords(ctx, "mail", map[int32]int64{0: 1})
		require.Error(d, err, "a caller's deletion needs the followers")
	})
}
