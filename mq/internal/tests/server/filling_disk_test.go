//go:build integration && unix

package server_test

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// fillingDisk is a disk of 100 MiB, for a program that runs for a minute each day.
type fillingDisk struct {
	t    *testing.T
	disk *vfs.Mem
	log  testlog.Buffer
}

func withFillingDisk(t *testing.T, test func(t *testing.T, d *fillingDisk)) {
	synctest.Test(t, func(t *testing.T) {
		d := &fillingDisk{t: t, disk: vfs.NewMem()}
		d.disk.SetCapacity(100 << 20)
		test(t, d)
	})
}

// runForADay runs the program once, lets the rest of the day pass, and returns the last HealthDetails.
func (d *fillingDisk) runForADay(program func(*mq.Client)) (details string) {
	c := mqtest.Start(d.t, mq.ClusterConfig{
		Brokers: 1, Servers: 1, DataDir: "data", FS: d.disk, Logger: slog.New(slog.NewTextHandler(&d.log, nil)),
	})
	client := c.Connect()
	program(client)
	testwait.Sleep(time.Minute)
	details = strings.Join(c.HealthDetails(), "\n")
	require.NoError(d.t, client.Close())
	require.NoError(d.t, c.Shutdown(d.t.Context()))
	testwait.Sleep(24 * time.Hour)
	return details
}

func (d *fillingDisk) send(client *mq.Client, topic string, mebibytes int) {
	p, err := client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true})
	require.NoError(d.t, err)
	defer p.Close()
	for range 2 * mebibytes {
		require.NoError(d.t, p.SendSync(d.t.Context(), &mq.Record{Topic: topic, Value: make([]byte, 512<<10)}))
	}
}

func (d *fillingDisk) warnings() int { return strings.Count(d.log.String(), "the disk is filling up") }

func TestFillingDiskIsNamedEarlyAndDaily(t *testing.T) {
	withFillingDisk(t, func(t *testing.T, d *fillingDisk) {
		require.Empty(t, d.runForADay(func(c *mq.Client) {
			require.NoError(t, c.CreateTopics(t.Context(), mq.TopicSpec{Name: "prices"}, mq.TopicSpec{Name: "orders"}))
			d.send(c, "prices", 2)
		}))

		var details string
		for range 4 {
			details = d.runForADay(func(c *mq.Client) { d.send(c, "orders", 4) })
		}
		require.Regexp(t, `will be full in 1\d days at this rate .* topic orders has grown to 16 MiB`, details)
		require.Contains(t, details, "retention=720h in the address")
		require.Contains(t, details, "--topic orders --add-config retention.ms=2592000000")

		before := d.warnings()
		d.runForADay(func(c *mq.Client) { d.send(c, "orders", 4) })
		require.Equal(t, before+1, d.warnings())

		require.Empty(t, d.runForADay(func(c *mq.Client) {
			require.NoError(t, c.AlterTopicConfigs(t.Context(), "orders", mq.ConfigChange{Name: "retention.ms", Value: "604800000"}))
			d.send(c, "orders", 4)
		}))
	})
}

func TestFillingDiskNamesWhoHoldsJobs(t *testing.T) {
	finishOne := func(t *testing.T, q *mq.Queue) {
		for m, err := range q.Messages(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, m.Settle(t.Context(), nil))
			break
		}
	}
	for name, c := range map[string]struct {
		holder  string
		prepare func(*testing.T, *mq.Client, *mq.Queue)
	}{
		"a queue that has never received": {"mail", func(*testing.T, *mq.Client, *mq.Queue) {}},
		"a queue that has stopped":        {"mail", func(t *testing.T, _ *mq.Client, q *mq.Queue) { finishOne(t, q) }},
		"a group that has stopped": {"audit", func(t *testing.T, client *mq.Client, q *mq.Queue) {
			consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "audit", Topics: []string{"mail"}})
			require.NoError(t, err)
			defer consumer.Close()
			harness.Take(t, consumer, 1)
			require.NoError(t, consumer.Commit(t.Context()))
			require.NoError(t, q.Send(t.Context(), &mq.Message{}))
			finishOne(t, q)
			finishOne(t, q)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withFillingDisk(t, func(t *testing.T, d *fillingDisk) {
				details := d.runForADay(func(client *mq.Client) {
					q, err := client.NewQueue(mq.JobQueue("mail"))
					require.NoError(t, err)
					require.NoError(t, q.Send(t.Context(), &mq.Message{}))
					c.prepare(t, client, q)
					d.send(client, "mail", 50)
				})
				require.Contains(t, details, "topic mail has grown to 50 MiB: run or delete the queue or group \""+c.holder+"\"")
				require.Equal(t, 1, d.warnings())
			})
		})
	}
}
