//go:build integration

package client_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func eachProtocol(t *testing.T, brokers int, fn func(t *groupTest, cfg mq.ConsumerConfig)) {
	for name, protocol := range map[string]mq.GroupProtocol{"classic": mq.GroupProtocolClassic, "consumer": mq.GroupProtocolConsumer} {
		t.Run(name, func(t *testing.T) {
			withGroupTest(t, brokers, func(t *groupTest) {
				fn(t, mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, GroupProtocol: protocol})
			})
		})
	}
}

func (t *groupTest) requireNoMembers() {
	t.Helper()
	info, err := t.client.DescribeGroup(t.ctx, "g")
	require.NoError(t, err)
	require.Empty(t, info.Members)
}

func TestLeavingConsumerFollowsItsCoordinator(t *testing.T) {
	next := func(t *groupTest) int32 { return t.cluster.Coordinator("g")%3 + 1 }
	for name, move := range map[string]func(t *groupTest){
		"it has moved":           func(t *groupTest) { t.cluster.MoveCoordinator("g", next(t)) },
		"its broker has stopped": func(t *groupTest) { t.cluster.Stop(t.cluster.Coordinator("g")) },
		"it is loading": func(t *groupTest) {
			for _, key := range []kmsg.Key{kmsg.LeaveGroup, kmsg.ConsumerGroupHeartbeat} {
				t.cluster.Inject(key, mqtest.Fault{Err: mq.ErrCoordinatorLoadInProgress, Times: 3, Optional: true})
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachProtocol(t, 3, func(t *groupTest, cfg mq.ConsumerConfig) {
				cfg.SessionTimeout = time.Minute
				cfg.HeartbeatInterval = 20 * time.Second
				member := t.open(cfg)
				harness.Take(t, member, 1)
				testwait.Sleep(time.Second) // the start is committed
				move(t)
				require.NoError(t, member.Close())
				t.requireNoMembers()
			})
		})
	}
}

func TestOutageDelaysNoLeavingConsumer(t *testing.T) {
	eachProtocol(t, 3, func(t *groupTest, cfg mq.ConsumerConfig) {
		member := t.open(cfg)
		harness.Take(t, member, 1)
		testwait.Sleep(time.Second)
		for _, id := range t.cluster.IDs() {
			t.cluster.Kill(id)
		}
		began := time.Now()
		require.NoError(t, member.Shutdown(t.ctx))
		require.Less(t, time.Since(began), time.Second)
	})
}

func TestStaticMemberRestartsWithOtherTopics(t *testing.T) {
	eachProtocol(t, 1, func(t *groupTest, cfg mq.ConsumerConfig) {
		t.cluster.CreateTopic("others", 1)
		t.open(mq.ConsumerConfig{Group: "g", Topics: []string{"others"}, InstanceID: "leader", GroupProtocol: cfg.GroupProtocol})
		t.cluster.WaitMembers("g", 1)

		cfg.InstanceID = "restarting"
		for _, topics := range [][]string{{"t"}, {"out", "t"}, {"out"}} {
			cfg.Topics = topics
			member := t.open(cfg)
			testwait.Sleep(5 * time.Second)
			var assigned []string
			for _, tp := range member.Assignment() {
				assigned = append(assigned, tp.Topic)
			}
			require.Equal(t, topics, assigned)
			require.NoError(t, member.Close())
		}
	})
}

// In virtual time an idle broker in memory ticks less often than a session lasts.
func TestIdleMemberKeepsItsPartitionsInMemory(t *testing.T) {
	for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer} {
		harness.InBubble(t, 2*time.Hour, func(ctx context.Context, t *testing.T) {
			client, _ := harness.OpenBus(ctx, t, "mem:")
			require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t"}))
			var assignments atomic.Int32
			_, err := client.NewConsumer(mq.ConsumerConfig{
				Group: "g", Topics: []string{"t"}, GroupProtocol: protocol,
				OnAssigned: func(context.Context, *mq.Consumer, []mq.TopicPartition) { assignments.Add(1) },
			})
			require.NoError(t, err)
			testwait.Sleep(time.Hour)
			require.EqualValues(t, 1, assignments.Load())
		})
	}
}
