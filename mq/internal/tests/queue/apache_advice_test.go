//go:build integration

package queue_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// Without its topic of share state, Apache Kafka assigns nothing, and does not respond to a request for the lag. That
// request must not block the client's other requests.
func TestApacheOnOneBrokerNamesTheSettingsOfShareGroups(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.cluster.Inject(kmsg.DescribeShareGroupOffsets, mqtest.Fault{Times: mqtest.Always, Hold: true})
		d.cluster.Inject(kmsg.ShareGroupHeartbeat, mqtest.Fault{Times: mqtest.Always, Handle: func(r *mqtest.Request) kmsg.Response {
			resp := r.Serve().(*kmsg.ShareGroupHeartbeatResponse)
			resp.Assignment = nil
			return resp
		}})
		client, q := d.work(mq.JobQueue("mail"), nil)
		d.send(q, &mq.Message{})
		go func() { _ = client.WaitIdle(d.Context()) }()

		testwait.Sleep(6 * time.Second)
		require.Contains(d, d.log.String(), `cure="check that the brokers set share.coordinator.state.topic.replication.factor=1`)
		promptly, cancel := context.WithTimeout(d.Context(), 100*time.Millisecond)
		defer cancel()
		_, err := client.DescribeTopicConfigs(promptly, "mail")
		require.NoError(d, err)

		testwait.Sleep(time.Minute)
		require.Contains(d, d.log.String(), "did not respond in time")
		require.NotContains(d, d.log.String(), "check that the brokers run")
	})
}

func TestApacheWithoutShareGroupsNamesTheFeature(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.refuse(kmsg.ShareGroupHeartbeat, "", mq.ErrUnsupportedVersion)
		client, q := d.open(mq.JobQueue("mail"), false)
		d.send(q, &mq.Message{})
		client.Go(func(ctx context.Context) error { return q.Receive(ctx, harness.RejectAll) })

		err := client.RunUntilIdle(d.Context(), nil)
		require.ErrorContains(d, err, "share.version=1")
		require.ErrorIs(d, err, errors.ErrUnsupported)
		require.ErrorIs(d, err, mq.ErrUnsupportedVersion)
	})
}

func TestOldApacheThrottledFetchIsWarnedOf(t *testing.T) {
	withOldBroker(t, func(d *disguised) {
		_, q := d.work(mq.JobQueue("mail"), nil)
		d.send(q, &mq.Message{ID: "a"})
		require.Equal(d, []string{"a/1"}, d.ranAfter(5*time.Second))
		require.Zero(d, d.log.Count("over its quota"))

		d.cluster.Inject(kmsg.ShareFetch, mqtest.Fault{Times: 3, Handle: func(r *mqtest.Request) kmsg.Response {
			resp := r.Serve().(*kmsg.ShareFetchResponse)
			resp.ThrottleMillis = 10
			return resp
		}})
		testwait.Sleep(time.Minute)
		require.Equal(d, 1, d.log.Count("over its quota"))
	})
}

// The command and the console know a queue only by its name and topics.
func TestApacheRedriveByNameIsOnlyForTheQueue(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		_, q := d.work(mq.EventQueue("audit.prices", "prices"), func(m *mq.Message) error {
			if m.Offset == 0 {
				return mq.Reject(errMailbox)
			}
			return nil
		})
		d.send(q, &mq.Message{ID: "a"})
		require.Len(d, d.ranAfter(5*time.Second), 1)

		_, byName := d.open(mq.QueueConfig{Name: "audit.prices", Topic: "prices", DeadLetters: q.Config().DeadLetters}, false)
		require.Equal(d, 1, harness.Must(byName.Redrive(d.Context())))
		require.Len(d, d.ranAfter(5*time.Second), 2)
		require.Equal(d, "prices", harness.HeaderText(d.cluster.Records("prices")[1], "vivarium.queue.only"))
	})
}
