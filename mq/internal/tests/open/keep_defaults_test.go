//go:build integration

package open_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// These tests show what the defaults keep, and what they hide from a consumer (R38).

// read runs a consumer for ten seconds, and returns the number of its records.
func (t *keepTest) read(cfg mq.ConsumerConfig) int {
	consumer := harness.Must(t.client.NewConsumer(cfg))
	defer consumer.Close()
	ctx, cancel := context.WithTimeout(t.ctx, 10*time.Second)
	defer cancel()
	var handled atomic.Int32
	require.NoError(t, consumer.Handle(ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error {
		handled.Add(1)
		return nil
	}))
	return int(handled.Load())
}

// write sends records with a new producer, which goes by their Partition.
func (t *keepTest) write(records ...*mq.Record) {
	producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner}))
	defer producer.Close()
	require.NoError(t, producer.SendSync(t.ctx, records...))
}

func TestOnlyAGivenRetentionDeletesOnADisk(t *testing.T) {
	for name, c := range map[string]struct {
		first, later string
		left         int
	}{
		"none":                 {left: 2},
		"at an earlier start":  {first: "?retention=240h", left: 2},
		"the option":           {later: "?retention=240h"},
		"the option and a key": {later: "?retention=240h&num.partitions=2"},
		"Apache's sample":      {later: "?log.retention.hours=168"},
	} {
		t.Run(name, func(t *testing.T) {
			withService(t, "file:", c.first, func(t *keepTest) {
				t.publish("orders", 2)
				t.consume(mq.ConsumerConfig{Group: "g", Topics: []string{"orders"}}, mq.HandleConfig{DeadLetters: "dlq.g"}, mq.Reject(nil))
				t.restartAfter(40*keepDay, c.later)
				require.Equal(t, c.left, t.left("orders"))
				require.Equal(t, c.left, t.left("dlq.g"))
				require.Zero(t, t.log.Count("level=WARN"), t.log.String())
			})
		})
	}
}

func TestOnlyAGivenRetentionGoesByTimestamps(t *testing.T) {
	for _, address := range []string{"file:", "mem:"} {
		for options, left := range map[string]int{"": 1, aWeek: 0} {
			withService(t, address, options, func(t *keepTest) {
				t.create("orders")
				t.write(&mq.Record{Topic: "orders", Timestamp: time.Now().Add(-365 * keepDay)})
				t.pass(twoChecks)
				require.Equal(t, left, t.left("orders"), address+options)
			})
		}
	}
}

func TestOldBackupKeepsItsRecords(t *testing.T) {
	restored := t.TempDir()
	withService(t, "file:", "", func(t *keepTest) {
		t.publish("events", 3)
		var file bytes.Buffer
		harness.Must(backup.Write(t.ctx, t.client, &file, backup.Config{}))
		harness.Must(backup.Restore(t.ctx, &file, backup.RestoreConfig{DataDir: restored}))
		t.address = "file:" + restored
		t.restartAfter(8*keepDay, "")
		require.Equal(t, 3, t.left("events"))
	})
}

func TestJobsOutlastARetentionThatIsGivenLater(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		t.create("mail")
		t.send(mq.JobQueue("mail"), &mq.Message{})
		require.Zero(t, t.log.Count("level=WARN"), t.log.String())
		t.restartAfter(8*keepDay, aWeek)
		require.Equal(t, 1, t.work(mq.JobQueue("mail")))
	})
}

func TestAbsentGroupKeepsItsOffsetsButNoFinishedJobs(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		audit := mq.ConsumerConfig{Group: "audit", Topics: []string{"mail", "orders"}}
		t.declare(mq.JobQueue("mail"))
		t.publish("orders", 2)
		require.Equal(t, 2, t.read(audit))
		t.publish("mail", 3)
		require.Equal(t, 3, t.work(mq.JobQueue("mail")))
		t.restartAfter(5*keepDay, "")
		require.Equal(t, 3, t.left("mail"))

		t.restartAfter(3*keepDay, "")
		require.Equal(t, 3, t.left("mail"), "the group has a day after the start")
		t.restartAfter(2*keepDay, "")
		require.Zero(t, t.left("mail"))
		t.publish("orders", 1)
		require.Equal(t, 1, t.read(audit))
	})
}

func TestStoppedGroupReadsAddedPartitionsFromTheirStart(t *testing.T) {
	for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer} {
		for _, reset := range []mq.Reset{mq.ResetEarliest, mq.ResetLatest} {
			withService(t, "file:", "", func(t *keepTest) {
				audit := mq.ConsumerConfig{Group: "audit", Topics: []string{"mail"}, GroupProtocol: protocol, AutoOffsetReset: reset}
				t.declare(mq.JobQueue("mail"))
				require.Zero(t, t.read(audit))

				require.NoError(t, t.client.CreatePartitions(t.ctx, "mail", 3))
				t.restartAfter(time.Minute, "")
				t.write(&mq.Record{Topic: "mail", Partition: 1}, &mq.Record{Topic: "mail", Partition: 2})
				require.Equal(t, 2, t.work(mq.JobQueue("mail")))
				require.Equal(t, 2, t.read(audit))
			})
		}
	}
}

// librdkafka and Sarama commit only the partitions from which they have read.
func TestSparseOffsetsDoNotMakePartitionsLookAdded(t *testing.T) {
	for partitions := 1; partitions <= 3; partitions += 2 {
		withService(t, "mem:", "", func(t *keepTest) {
			live := mq.ConsumerConfig{Group: "live", Topics: []string{"clicks"}, AutoOffsetReset: mq.ResetLatest}
			require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "clicks", Partitions: partitions}))
			for partition := range int32(partitions) {
				t.write(&mq.Record{Topic: "clicks", Partition: partition})
			}
			require.NoError(t, t.client.CommitOffsets(t.ctx, "live", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "clicks"}: {}}))
			require.Equal(t, 1, t.read(live), "only partition 0 has an offset")

			require.NoError(t, t.client.CreatePartitions(t.ctx, "clicks", 4))
			t.write(&mq.Record{Topic: "clicks", Partition: 3})
			require.Equal(t, 1, t.read(live), "partition 3 was added")
		})
	}
}

// One member has committed its partition, and another has not yet. Deleting an offset makes that state.
func TestMembersAgreeOnWhichPartitionsWereAdded(t *testing.T) {
	withService(t, "mem:", "", func(t *keepTest) {
		live := mq.ConsumerConfig{Group: "live", Topics: []string{"clicks"}, AutoOffsetReset: mq.ResetLatest}
		uncommit := func(partition int32) {
			harness.Must(t.client.RoundTrip(t.ctx, 1, &kmsg.OffsetDeleteRequest{Group: "live", Topics: []kmsg.OffsetDeleteRequestTopic{
				{Topic: "clicks", Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{Partition: partition}}},
			}}))
			require.NotContains(t, harness.Must(t.client.CommittedOffsets(t.ctx, "live")), mq.TopicPartition{Topic: "clicks", Partition: partition})
		}
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "clicks", Partitions: 2}))
		t.write(&mq.Record{Topic: "clicks", Partition: 1})
		require.Zero(t, t.read(live))
		t.write(&mq.Record{Topic: "clicks"})
		require.Equal(t, 1, t.read(live))
		uncommit(1)
		require.Zero(t, t.read(live), "the group began with partition 1")

		require.NoError(t, t.client.CreatePartitions(t.ctx, "clicks", 4))
		t.write(&mq.Record{Topic: "clicks", Partition: 2})
		require.Equal(t, 1, t.read(live))
		uncommit(2)
		require.Equal(t, 1, t.read(live), "partition 2 was added, although 3 has an offset")
	})
}

func TestConsumerSeesOnlyCommittedRecords(t *testing.T) {
	withService(t, "mem:", "", func(t *keepTest) {
		t.create("payouts")
		producer := harness.TxnProducer(t.T, t.client)
		for _, outcome := range []error{errors.New("the balance is too low"), nil} {
			require.ErrorIs(t, producer.Transact(t.ctx, func(tx *mq.Transaction) error {
				require.NoError(t, tx.Send(&mq.Record{Topic: "payouts"}))
				t.pass(time.Second)
				return outcome
			}), outcome)
		}
		require.Equal(t, 1, t.read(mq.ConsumerConfig{Topics: []string{"payouts"}}))
		require.Equal(t, 2, t.read(mq.ConsumerConfig{Topics: []string{"payouts"}, Isolation: mq.ReadUncommitted}))
	})
}

func TestStartAbortsTheTransactionsOfAnEarlierRun(t *testing.T) {
	crashed := t.TempDir()
	withService(t, "file:", "", func(t *keepTest) {
		t.create("orders")
		require.NoError(t, harness.TxnProducer(t.T, t.client).Transact(t.ctx, func(tx *mq.Transaction) error {
			require.NoError(t, tx.Send(&mq.Record{Topic: "orders"}))
			t.pass(time.Second)
			t.publish("orders", 3)
			t.pass(time.Second)
			return os.CopyFS(crashed, os.DirFS(t.address[len("file:"):]))
		}))
		require.NoError(t, t.client.Shutdown(t.ctx))

		t.client, t.log = harness.OpenBus(t.ctx, t.T, "file:"+crashed)
		require.Equal(t, 3, t.read(mq.ConsumerConfig{Topics: []string{"orders"}}))
	})
}

func TestTransactionOutlastsARestartOfItsBrokerInTheSameRun(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1})
		service := connectService(ctx, t, cluster)
		service.create("orders")
		require.NoError(t, harness.TxnProducer(t, service.client).Transact(ctx, func(tx *mq.Transaction) error {
			require.NoError(t, tx.Send(&mq.Record{Topic: "orders"}))
			service.pass(time.Second)
			require.NoError(t, cluster.Stop(ctx, 1))
			return cluster.Restart(ctx, 1)
		}))
		require.Equal(t, 1, service.read(mq.ConsumerConfig{Topics: []string{"orders"}}))
	})
}
