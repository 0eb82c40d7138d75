package api

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// away is a coordinator that returns one code for everything: its groups are still loading, or are elsewhere.
type away kerr.Code

func (a away) NewMemberID(string) string { return "m" }

func (a away) Join(_ string, _ classicgroup.Join, done func(classicgroup.JoinReply)) {
	done(classicgroup.JoinReply{Code: kerr.Code(a)})
}

func (a away) Sync(_ string, _ classicgroup.Sync, done func(classicgroup.SyncReply)) {
	done(classicgroup.SyncReply{Code: kerr.Code(a)})
}

func (a away) Heartbeat(string, string, string, int32) kerr.Code { return kerr.Code(a) }

func (a away) Leave(string, []classicgroup.Leaver) (kerr.Code, []kerr.Code) { return kerr.Code(a), nil }

func (a away) MetadataBytesMax(string) int { return 100 }

func (a away) Commit(_ classicgroup.Commit, done func(kerr.Code)) { done(kerr.Code(a)) }

func (a away) Reset(_ classicgroup.Commit, done func(int64, kerr.Code)) { done(0, kerr.Code(a)) }

func (a away) CommitTxn(_ backend.Txn, _ classicgroup.Commit, done func(kerr.Code)) {
	done(kerr.Code(a))
}

func (a away) Fetch(string, []classicgroup.TopicPartition, bool) ([]classicgroup.OffsetFetched, kerr.Code) {
	return nil, kerr.Code(a)
}

func (a away) Delete(context.Context, string, []classicgroup.TopicPartition) ([]kerr.Code, kerr.Code) {
	return nil, kerr.Code(a)
}

func (a away) Describe(string) (classicgroup.Snapshot, kerr.Code) {
	return classicgroup.Snapshot{}, kerr.Code(a)
}

func (a away) List() ([]consumergroup.Listed, kerr.Code) { return nil, kerr.Code(a) }

func (a away) DeleteGroup(context.Context, string) kerr.Code { return kerr.Code(a) }

func (a away) Coordinator(context.Context, string) (int32, kerr.Code) { return -1, kerr.Code(a) }

// withTopicT is an image with the topic t.
type withTopicT struct{ backend.Metadata }

func (withTopicT) Image() *metadata.Image {
	var img metadata.Image
	img.Topics = img.Topics.With("t", &metadata.Topic{Partitions: make([]metadata.Partition, 1)})
	return &img
}

// A member whose group is still loading stays in it, but restarts an unfinished rebalance. All other requests are told
// to retry, or to find another coordinator.
func TestGroupsThatAreAway(t *testing.T) {
	t.Parallel()
	commit := kmsg.NewPtrOffsetCommitRequest()
	commit.SetVersion(8)
	commit.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{}}}}
	within := kmsg.NewPtrTxnOffsetCommitRequest()
	within.SetVersion(2)
	within.Topics = []kmsg.TxnOffsetCommitRequestTopic{{Topic: "t", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{}}}}
	withinOld := *within
	withinOld.SetVersion(1)
	fetch := kmsg.NewPtrOffsetFetchRequest()
	fetch.SetVersion(1)
	fetch.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: []int32{0}}}
	fetchWhole := kmsg.NewPtrOffsetFetchRequest()
	fetchWhole.SetVersion(7)
	describe := kmsg.NewPtrDescribeGroupsRequest()
	describe.Groups = []string{"g"}
	deletion := kmsg.NewPtrDeleteGroupsRequest()
	deletion.Groups = []string{"g"}
	join := kmsg.NewPtrJoinGroupRequest()
	join.SetVersion(9)
	for _, c := range []struct {
		req     kmsg.Request
		loading kerr.Code
	}{
		{join, kerr.CoordinatorLoadInProgress},
		{kmsg.NewPtrSyncGroupRequest(), kerr.RebalanceInProgress},
		{kmsg.NewPtrHeartbeatRequest(), kerr.None},
		{kmsg.NewPtrLeaveGroupRequest(), kerr.CoordinatorLoadInProgress},
		{commit, kerr.CoordinatorLoadInProgress},
		{within, kerr.CoordinatorLoadInProgress},
		{&withinOld, kerr.CoordinatorNotAvailable},
		{fetch, kerr.CoordinatorLoadInProgress},
		{fetchWhole, kerr.CoordinatorLoadInProgress},
		{kmsg.NewPtrOffsetDeleteRequest(), kerr.CoordinatorLoadInProgress},
		{describe, kerr.CoordinatorLoadInProgress},
		{deletion, kerr.CoordinatorLoadInProgress},
		{kmsg.NewPtrListGroupsRequest(), kerr.CoordinatorLoadInProgress},
	} {
		for state, want := range map[kerr.Code]kerr.Code{kerr.CoordinatorLoadInProgress: c.loading, kerr.NotCoordinator: kerr.NotCoordinator} {
			t.Run(fmt.Sprintf("%s %v", kmsg.NameForKey(c.req.Key()), state), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s, dial, _ := startServer(t, nil)
					s.backend.Metadata = withTopicT{s.backend.Metadata}
					s.backend.Members, s.backend.Offsets, s.backend.Groups = away(state), away(state), away(state)
					nameGroup(c.req)
					require.Equal(t, want, responseCode(exchange(t, dial(), c.req)))
				})
			})
		}
	}
}

// nameGroup sets a request's group to g.
func nameGroup(req kmsg.Request) {
	switch r := req.(type) {
	case *kmsg.JoinGroupRequest:
		r.Group = "g"
	case *kmsg.SyncGroupRequest:
		r.Group = "g"
	case *kmsg.HeartbeatRequest:
		r.Group = "g"
	case *kmsg.LeaveGroupRequest:
		r.Group = "g"
	case *kmsg.OffsetCommitRequest:
		r.Group = "g"
	case *kmsg.TxnOffsetCommitRequest:
		r.Group = "g"
	case *kmsg.OffsetFetchRequest:
		r.Group = "g"
	case *kmsg.OffsetDeleteRequest:
		r.Group = "g"
	}
}

// responseCode returns the error code of a response about one group.
func responseCode(resp kmsg.Response) kerr.Code {
	switch r := resp.(type) {
	case *kmsg.JoinGroupResponse:
		return kerr.Code(r.ErrorCode)
	case *kmsg.SyncGroupResponse:
		return kerr.Code(r.ErrorCode)
	case *kmsg.HeartbeatResponse:
		return kerr.Code(r.ErrorCode)
	case *kmsg.LeaveGroupResponse:
		return kerr.Code(r.ErrorCode)
	case *kmsg.OffsetCommitResponse:
		return kerr.Code(r.Topics[0].Partitions[0].ErrorCode)
	case *kmsg.TxnOffsetCommitResponse:
		return kerr.Code(r.Topics[0].Partitions[0].ErrorCode)
	case *kmsg.OffsetFetchResponse:
		if r.Version < 2 {
			return kerr.Code(r.Topics[0].Partitions[0].ErrorCode)
		}
		return kerr.Code(r.ErrorCode)
	case *kmsg.OffsetDeleteResponse:
		return kerr.Code(r.ErrorCode)
	case *kmsg.DescribeGroupsResponse:
		return kerr.Code(r.Groups[0].ErrorCode)
	case *kmsg.DeleteGroupsResponse:
		return kerr.Code(r.Groups[0].ErrorCode)
	case *kmsg.ListGroupsResponse:
		return kerr.Code(r.ErrorCode)
	}
	panic(fmt.Sprintf("%T has no code here", resp))
}
