package transport

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// TestMetadataEpochs checks that the client never goes back to an older leader epoch of the same topic.
func TestMetadataEpochs(t *testing.T) {
	view := func(old *View, id byte, leader, epoch int32) *View {
		resp := kmsg.NewPtrMetadataResponse()
		topic := kmsg.NewMetadataResponseTopic()
		topic.Topic, topic.TopicID[0] = new("t"), id
		p := kmsg.NewMetadataResponseTopicPartition()
		p.Leader, p.LeaderEpoch = leader, epoch
		topic.Partitions = append(topic.Partitions, p)
		resp.Topics = append(resp.Topics, topic)
		for id := range int32(4) {
			b := kmsg.NewMetadataResponseBroker()
			b.NodeID = id
			resp.Brokers = append(resp.Brokers, b)
		}
		next, _ := old.merge(resp)
		return next
	}
	leader := func(v *View) int32 {
		id, _, ok := v.Leader("t", 0)
		require.True(t, ok)
		return id
	}
	v := view(&View{}, 0, 1, 5)
	v = view(v, 0, 2, 6)
	require.EqualValues(t, 2, leader(v))
	for range epochRewindsMax {
		v = view(v, 0, 1, 5)
		require.EqualValues(t, 2, leader(v), "a broker that is behind")
	}
	v = view(v, 0, 1, 0)
	require.EqualValues(t, 1, leader(v), "the topic was created anew, in a cluster without ids")
	v = view(view(v, 7, 1, 9), 7, 2, 8)
	require.EqualValues(t, 1, leader(v))
	v = view(v, 8, 3, 0)
	require.EqualValues(t, 3, leader(v), "another id, another topic")
	for range epochRewindsMax {
		v = view(v, 7, 1, 9)
		require.EqualValues(t, 3, leader(v), "a broker that still has the deleted topic")
	}
	v = view(v, 7, 1, 9)
	require.EqualValues(t, 1, leader(v), "the deleted topic was restored")
	_, _, ok := v.Leader("t", 1)
	require.False(t, ok)
	_, _, ok = v.Leader("u", 0)
	require.False(t, ok)
}
