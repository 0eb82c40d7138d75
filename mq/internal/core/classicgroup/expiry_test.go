package classicgroup_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// TestExpiredOffsets checks KIP-211 rule by rule. Retention is 100; t was committed at 10, u at 60.
func TestExpiredOffsets(t *testing.T) {
	sub := kmsg.NewConsumerMemberMetadata()
	sub.Topics = []string{"t"}
	subscription := sub.AppendTo(nil)
	var offsets classicgroup.Offsets
	offsets.Set(classicgroup.TopicPartition{Topic: "t"}, classicgroup.Offset{Offset: 1, CommitTime: 10}, 0)
	offsets.Set(classicgroup.TopicPartition{Topic: "u"}, classicgroup.Offset{Offset: 1, CommitTime: 60}, 1)
	expired := func(g *classicgroup.Group, now int64) (topics string) {
		for _, tp := range g.ExpiredOffsets(&offsets, now, 100) {
			topics += tp.Topic
		}
		return topics
	}
	join := func(protocolType string, metadata []byte) *classicgroup.Group {
		g := classicgroup.New(classicgroup.Config{}, "g", 0)
		g.Join(classicgroup.Join{
			Token: 1, NewMemberID: "m", SessionTimeout: 1000, ProtocolType: protocolType,
			Protocols: []classicgroup.Protocol{{Name: "range", Metadata: metadata}},
		})
		return g
	}
	stable := func(protocolType string, metadata []byte) *classicgroup.Group {
		g := join(protocolType, metadata)
		g.Sync(classicgroup.Sync{Token: 2, MemberID: "m", Generation: 1, Assignments: []classicgroup.Assignment{{MemberID: "m"}}})
		rd, _ := g.Ready()
		g.Persisted(rd.Persist.ID, kerr.None)
		require.Equal(t, classicgroup.Stable, g.State())
		return g
	}

	alone := classicgroup.New(classicgroup.Config{}, "g", 90) // as after a move of its coordinator
	require.Empty(t, expired(alone, 109))
	require.Equal(t, "t", expired(alone, 110), "a group without members ever: from the commit")
	require.Equal(t, "tu", expired(alone, 160))

	consuming := stable("consumer", subscription)
	require.Empty(t, expired(consuming, 159), "t is subscribed to")
	require.Equal(t, "u", expired(consuming, 10_000), "nobody subscribes to u")
	require.Empty(t, expired(join("consumer", subscription), 10_000), "a rebalance")
	require.Empty(t, expired(stable("connect", subscription), 10_000), "members of another kind")
	require.Empty(t, expired(stable("consumer", []byte{0}), 10_000), "a subscription that cannot be read")

	consuming.Tick(500)
	consuming.Leave([]classicgroup.Leaver{{MemberID: "m"}})
	require.Equal(t, classicgroup.Empty, consuming.State())
	require.Empty(t, expired(consuming, 599), "from when the last member went")
	require.Equal(t, "tu", expired(consuming, 600))
	offsets.Set(classicgroup.TopicPartition{Topic: "t"}, classicgroup.Offset{Offset: 1, CommitTime: 550}, 2)
	require.Equal(t, "u", expired(consuming, 600), "t was committed since")
	require.Equal(t, "tu", expired(consuming, 650))

	forgotten, err := classicgroup.ParseOffsetValue(classicgroup.AppendOffsetValue(nil, classicgroup.Offset{Offset: 1, LeaderEpoch: -1, CommitTime: 700, ExpireTime: 720}))
	require.NoError(t, err)
	offsets.Set(classicgroup.TopicPartition{Topic: "t"}, forgotten, 3)
	require.Equal(t, "u", expired(consuming, 719))
	require.Equal(t, "tu", expired(consuming, 720), "when its client said")
}
