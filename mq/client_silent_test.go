package mq

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

// sickBroker is what broker 1 of a fake cluster does after it has lost its partition and its groups to broker 2.
type sickBroker func(f *fakeCluster, req kmsg.Request) fakeAction

// withOldKnowledge responds to everything, as a broker does that is cut off from its cluster and does not act on it.
func withOldKnowledge(_ *fakeCluster, req kmsg.Request) fakeAction {
	if _, ok := req.(*kmsg.FetchRequest); ok {
		wait := make(chan struct{})
		time.AfterFunc(500*time.Millisecond, func() { close(wait) })
		return fakeAction{hold: wait, edit: func(r kmsg.Response) { r.(*kmsg.FetchResponse).Topics = nil }}
	}
	return fakeAction{edit: func(r kmsg.Response) {
		if m, ok := r.(*kmsg.MetadataResponse); ok {
			for _, topic := range m.Topics {
				topic.Partitions[0].Leader, topic.Partitions[0].LeaderEpoch = 1, 0
			}
		}
	}}
}

func hanging(*fakeCluster, kmsg.Request) fakeAction { return fakeAction{silent: true} }

// withHangingDisk responds only to what needs no disk.
func withHangingDisk(f *fakeCluster, req kmsg.Request) fakeAction {
	switch req.(type) {
	case *kmsg.ApiVersionsRequest, *kmsg.MetadataRequest, *kmsg.FindCoordinatorRequest:
		return withOldKnowledge(f, req)
	}
	return fakeAction{silent: true}
}

// sicken moves partition 0 of topic t and all groups from broker 1 to broker 2.
func (f *fakeCluster) sicken(sick sickBroker) {
	f.with(func() {
		f.hook = func(broker int32, req kmsg.Request) fakeAction {
			if broker == 1 {
				return sick(f, req)
			}
			return fakeAction{edit: func(r kmsg.Response) {
				if found, ok := r.(*kmsg.FindCoordinatorResponse); ok {
					found.NodeID, found.Host = 2, "b2"
				}
			}}
		}
	})
	f.move("t", 0, 2)
}

func onlySeed(seed string) func(*ClientConfig) {
	return func(cfg *ClientConfig) { cfg.Seeds = []string{seed} }
}

// The client has only ever asked the sick broker, and no request fails.
func TestConsumerLeavesASickLeader(t *testing.T) {
	for name, sick := range map[string]sickBroker{"old knowledge": withOldKnowledge, "hanging": hanging, "hanging disk": withHangingDisk} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
				f := newFakeCluster(t, 3)
				f.topic("t", 1)
				f.ids = map[string]byte{"t": 1}
				client := f.connect(onlySeed("b1:9092"))
				k, err := client.NewConsumer(ConsumerConfig{Topics: []string{"t"}})
				require.NoError(t, err)
				testwait.Sleep(time.Second)
				f.sicken(sick)
				testwait.Sleep(time.Second)
				p, err := f.connect(onlySeed("b2:9092")).NewProducer(ProducerConfig{})
				require.NoError(t, err)
				require.NoError(t, p.SendSync(ctx, &Record{Topic: "t", Value: []byte("new")}))
				soon, cancel := context.WithTimeout(ctx, 6*time.Second)
				defer cancel()
				awaitValue(soon, t, k, "new")

				for range 200 {
					testwait.Sleep(100 * time.Millisecond)
					leader, _, _ := client.cluster.View().Leader("t", 0)
					require.EqualValues(t, 2, leader, "the client has gone back to the old leader")
				}
			})
		})
	}
}

// A coordinator may hold a join for the whole rebalance timeout, so no timeout of the request helps.
func TestMemberLeavesACoordinatorThatHoldsItsJoin(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		f := newFakeCluster(t, 3)
		f.topic("t", 1)
		client := f.connect(onlySeed("b1:9092"))
		p, err := client.NewProducer(ProducerConfig{})
		require.NoError(t, err)
		require.NoError(t, p.SendSync(ctx, &Record{Topic: "t", Value: []byte("old")}))
		f.sicken(withHangingDisk)
		k, err := client.NewConsumer(ConsumerConfig{Group: "g", Topics: []string{"t"}})
		require.NoError(t, err)
		soon, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		awaitValue(soon, t, k, "old")
	})
}

// A broker that is only slow keeps its connections: giving up a request would leave its outcome unknown.
func TestSlowBrokerKeepsItsRequest(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		f := newFakeCluster(t, 3)
		f.topic("t", 1)
		p, err := f.connect().NewProducer(ProducerConfig{})
		require.NoError(t, err)
		require.NoError(t, p.SendSync(ctx, &Record{Topic: "t"}))
		resumed := make(chan struct{})
		time.AfterFunc(9*time.Second, func() { close(resumed) })
		f.with(func() {
			f.hook = func(broker int32, _ kmsg.Request) (act fakeAction) {
				if broker == 1 {
					act.hold = resumed
				}
				return act
			}
		})
		require.NoError(t, p.SendSync(ctx, &Record{Topic: "t"}))
		require.Equal(t, 2, f.requests("Produce"))
	})
}
