package sicknode

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// TestFullVolume lets an embedded cluster fill a real file system, and repairs that in each way that the manual names.
func TestFullVolume(t *testing.T) {
	dir := os.Getenv(envDir)
	if dir == "" {
		if err := probe(t, loopDevices); err != nil {
			t.Skipf("no file system can be mounted: %v", err)
		}
		runInNamespaces(t, "", loopDevices)
		return
	}

	enterSandbox(t, dir)
	const ext4 = `truncate -s 160M "$1.image"; mkfs.ext4 -q -m 0 "$1.image"; mount -o loop "$1.image" "$1"`
	for name, c := range map[string]struct {
		mount   string
		brokers int
	}{
		"ext4":               {ext4, 1},
		"tmpfs":              {`mount -t tmpfs -o size=96m full "$1"`, 1},
		"ext4-three-brokers": {ext4, 3},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			volume := filepath.Join(dir, name)
			shell(t, `mkdir "$1"; `+c.mount, volume)
			ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
			defer cancel()
			v := &fullVolume{t: t, ctx: ctx, dir: volume, brokers: c.brokers}
			v.run()
		})
	}
}

// fullVolume is a program with a job queue and two topics.
type fullVolume struct {
	t       *testing.T
	ctx     context.Context
	dir     string
	brokers int

	cluster  *mq.Cluster
	client   *mq.Client
	producer *mq.Producer
	queue    *mq.Queue
}

const jobsEachTime = 100

func (v *fullVolume) run() {
	v.open()
	defer v.stop()
	for range 2 * jobsEachTime {
		require.NoError(v.t, v.queue.Send(v.ctx, &mq.Message{Value: []byte("job")}))
	}
	require.NoError(v.t, v.client.CreateTopics(v.ctx, mq.TopicSpec{Name: "events"}, mq.TopicSpec{Name: "audit"}))

	v.fill("events")
	v.sendUntilRefused(func() error { return v.queue.Send(v.ctx, &mq.Message{}) })
	testwait.Until(v.t, "HealthDetails names the topic", func() bool {
		return strings.Contains(strings.Join(v.cluster.HealthDetails(), "\n"), "is full, and topic events")
	})
	v.receive("events", "before")

	v.stop()
	v.open()
	v.fill("events") // a stop gives back the space that logs have allocated ahead
	v.receive("events", "after")

	require.NoError(v.t, v.client.AlterTopicConfigs(v.ctx, "events", mq.ConfigChange{Name: "retention.ms", Value: "1000"}))
	v.awaitSpace()

	v.fill("audit")
	v.stop()
	shell(v.t, `cat /dev/zero >"$1/other-program" || true`, v.dir)
	v.open()
	v.fill("audit")
	require.NoError(v.t, v.client.DeleteTopics(v.ctx, "audit"))
	v.awaitSpace()
}

func (v *fullVolume) open() {
	var err error
	log := slog.New(slog.NewTextHandler(v.t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	v.cluster, err = mq.StartCluster(v.ctx, mq.ClusterConfig{Brokers: v.brokers, DataDir: filepath.Join(v.dir, "bus"), Logger: log})
	require.NoError(v.t, err)
	v.client, err = v.cluster.Connect(v.ctx)
	require.NoError(v.t, err)
	v.producer, err = v.client.NewProducer(mq.ProducerConfig{})
	require.NoError(v.t, err)
	v.queue, err = v.client.NewQueue(mq.JobQueue("mail"))
	require.NoError(v.t, err)
}

func (v *fullVolume) stop() {
	require.NoError(v.t, v.client.Close())
	require.NoError(v.t, v.cluster.Shutdown(v.ctx))
}

func (v *fullVolume) fill(topic string) {
	v.sendUntilRefused(func() error {
		return v.producer.SendSync(v.ctx, &mq.Record{Topic: topic, Value: make([]byte, 256<<10)})
	})
}

// sendUntilRefused checks the second failure, since the record that fills the disk of some replicas may be on others.
func (v *fullVolume) sendUntilRefused(send func() error) {
	err := send()
	for err == nil {
		err = send()
	}
	require.ErrorIs(v.t, err, mq.ErrKafkaStorageError)

	began := time.Now()
	err = send()
	v.t.Logf("after %v: %v", time.Since(began), err)
	require.ErrorContains(v.t, err, "nothing was written, since the disk is full")
	require.NotErrorIs(v.t, err, mq.ErrUnknownOutcome)
}

// receive finishes jobs, and has a new group read and commit.
func (v *fullVolume) receive(topic, group string) {
	finished := 0
	for m, err := range v.queue.Messages(v.ctx) {
		require.NoError(v.t, err)
		require.NoError(v.t, m.Settle(v.ctx, nil))
		finished++
		if finished == jobsEachTime {
			break
		}
	}
	require.Equal(v.t, jobsEachTime, finished)

	consumer, err := v.client.NewConsumer(mq.ConsumerConfig{Group: group, Topics: []string{topic}})
	require.NoError(v.t, err)
	defer consumer.Close()
	for r, err := range consumer.Records(v.ctx) {
		require.NoError(v.t, err)
		if r.Offset == 50 {
			require.NoError(v.t, consumer.CommitRecords(v.ctx, r))
			return
		}
	}
	require.Fail(v.t, "the consumer has not reached its record")
}

func (v *fullVolume) awaitSpace() {
	began := time.Now()
	testwait.Until(v.t, "a job is sent", func() bool { return v.queue.Send(v.ctx, &mq.Message{}) == nil })
	v.t.Logf("sends work again after %v", time.Since(began))
}
