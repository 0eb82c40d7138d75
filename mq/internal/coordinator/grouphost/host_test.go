//go:build integration

package grouphost

import (
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata/metadatatest"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// emptyLog is a coordinator.Log that starts empty, and replicates each append at once.
type emptyLog struct {
	coordinator.Log
	end atomic.Int64
}

func (*emptyLog) Bounds() (start, end int64) { return 0, 0 }

func (l *emptyLog) Append(_ int32, _ []byte, _ uint64, done func(int64, kerr.Code)) {
	done(l.end.Add(1), kerr.None)
}

// startHost returns a host that coordinates all groups.
func startHost(t *testing.T, cfg brokercfg.Config) (*Host, *metadatatest.Cluster) {
	c := metadatatest.New(t, 1)
	c.AddTopic(topicname.Offsets, 1, 1)
	g := New(Config{Broker: new(cfg.WithDefaults()), Image: c.Image})
	t.Cleanup(g.Close)
	g.Start()
	g.Lead(0, new(emptyLog), 0)
	synctest.Wait()
	return g, c
}

func TestOnlyTheLeaderCoordinates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _ := startHost(t, brokercfg.Config{})
		require.Equal(t, kerr.UnknownMemberID, g.Heartbeat("g", "m", "", 1))
		require.Equal(t, kerr.InvalidGroupID, g.Heartbeat(strings.Repeat("g", backend.GroupNameMax+1), "m", "", 1))
		g.Resign(0)
		synctest.Wait()
		require.Equal(t, kerr.NotCoordinator, g.Heartbeat("g", "m", "", 1))
	})
}

func TestCoordinatorThatKnowsItsSuccessorAcceptsNoLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, c := startHost(t, brokercfg.Config{BrokerID: 1})
		leaveAfterElection := func(leader, epoch int32) kerr.Code {
			state := zklayout.PartitionState{Leader: leader, LeaderEpoch: epoch, ISR: []int32{1, 2}}
			c.Set(zklayout.StatePath(topicname.Offsets, 0), zklayout.EncodeState(state))
			code, _ := g.Leave("g", []classicgroup.Leaver{{MemberID: "m"}})
			return code
		}
		require.Equal(t, kerr.None, leaveAfterElection(2, 0), "the metadata is older than the shard")
		require.Equal(t, kerr.None, leaveAfterElection(1, 1))
		require.Equal(t, kerr.NotCoordinator, leaveAfterElection(2, 2))
	})
}

func TestOffsetsGoWithTheirTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, c := startHost(t, brokercfg.Config{})
		topics := []string{"deleted", "kept"}
		for _, topic := range topics {
			c.AddTopic(topic, 1, 1)
			codes := make(chan kerr.Code, 1)
			offsets := []classicgroup.OffsetCommit{{Topic: topic}}
			g.Commit(classicgroup.Commit{Group: "g", Generation: -1, Offsets: offsets}, func(code kerr.Code) { codes <- code })
			require.Equal(t, kerr.None, <-codes)
		}

		before := c.Image()
		c.Remove(zklayout.TopicPath("deleted"))
		g.ImageChanged(before, c.Image(), topics)
		synctest.Wait()

		left, _ := g.Fetch("g", nil, false)
		require.Len(t, left, 1)
		require.Equal(t, "kept", left[0].Topic)
	})
}

func TestMembersShareABudgetForMetadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _ := startHost(t, brokercfg.Config{QueuedRequestBytesMax: 100_000})
		join := func(group string, size int) kerr.Code {
			codes := make(chan kerr.Code, 1)
			g.Join(group, classicgroup.Join{
				NewMemberID: "m", SessionTimeout: 30_000, RebalanceTimeout: 30_000,
				ProtocolType: "p", Protocols: []classicgroup.Protocol{{Name: "p", Metadata: make([]byte, size)}},
			}, func(r classicgroup.JoinReply) { codes <- r.Code })
			return <-codes
		}
		require.Equal(t, kerr.None, join("a", 60_000))
		require.Equal(t, kerr.CoordinatorNotAvailable, join("b", 60_000))
		require.Equal(t, kerr.None, join("c", 20_000), "a refused join keeps nothing")
	})
}

func TestOnlyMembersOfThisBrokersFormerProcessHaveEnded(t *testing.T) {
	host := func(id int32, token string) *Host {
		return &Host{cfg: Config{Broker: &brokercfg.Config{BrokerID: id, Owner: brokercfg.Owner{Token: token}}}}
	}
	former := host(1, "old")
	local := former.ProcessOf("old", new(net.TCPAddr)) + "/127.0.0.1"
	remote := former.ProcessOf("other", new(net.TCPAddr)) + "/127.0.0.1"

	require.True(t, host(1, "new").hasEnded(local))
	require.False(t, host(1, "new").hasEnded(remote))
	require.False(t, host(2, "new").hasEnded(local))
	require.False(t, former.hasEnded(local))
}
