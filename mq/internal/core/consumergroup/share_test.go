package consumergroup

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

func TestShareMembers(t *testing.T) {
	var g *Groups
	var log []fsm.Record
	now, outcome := int64(1), kerr.None
	load := func() {
		g = NewGroups(Config{Share: func(string) ShareLimits { return ShareLimits{2, 1000, 500} }}, classicgroup.Config{})
		for _, r := range log {
			require.NoError(t, g.Load(0, r.Key, r.Value))
		}
		g.SetTopics(&testTopics{"a": 2})
		g.Tick(now)
	}
	reply := func() (value any) {
		for rd, ok := g.Ready(); ok; rd, ok = g.Ready() {
			for _, w := range rd.Writes {
				g.Written(w.ID, 0, outcome)
				if outcome == kerr.None {
					log = append(log, w.Records...)
				}
			}
			for _, r := range rd.Replies {
				value = r.Value
			}
		}
		return value
	}
	beat := func(member string, epoch int32, topics ...string) HeartbeatReply {
		g.ShareHeartbeat(now, "g", Heartbeat{Token: 1, MemberID: member, Epoch: epoch, Topics: topics})
		return reply().(HeartbeatReply)
	}
	load()
	outcome = kerr.CoordinatorNotAvailable
	require.Equal(t, outcome, beat("ann", 0, "a").Code)
	outcome = kerr.None
	ann := beat("ann", 0, "a")
	require.Len(t, ann.Assignment, 2)
	require.Nil(t, beat("ann", ann.Epoch).Assignment)
	require.EqualValues(t, missingTopicInterval, beat("bob", 0, "a", "b").Interval)
	require.Equal(t, kerr.GroupMaxSizeReached, beat("cat", 0, "a").Code)

	load()
	g.SetTopics(&testTopics{"a": 3})
	now += 800
	for range 2 { // the first response is lost
		require.Len(t, beat("ann", ann.Epoch).Assignment, 3)
	}
	g.Join(now, "g", classicgroup.Join{Token: 1})
	require.Equal(t, kerr.InconsistentGroupProtocol, reply().(classicgroup.JoinReply).Code)
	g.ConsumerHeartbeat(now, "g", Heartbeat{Token: 1, MemberID: "m", Topics: []string{"a"}, Owned: []Partition{}})
	require.Equal(t, kerr.GroupIDNotFound, reply().(HeartbeatReply).Code)
	g.Tick(now + 800)
	require.Equal(t, kerr.UnknownMemberID, beat("bob", 2).Code)
	require.Equal(t, LeaveEpoch, beat("ann", LeaveEpoch).Epoch)

	load()
	require.Equal(t, []Listed{{"g", "share", "share", "Empty"}}, g.List())
	g.DeleteShare(now, 1, "g")
	require.Equal(t, kerr.None, reply())
	load()
	require.Empty(t, g.List())
}
