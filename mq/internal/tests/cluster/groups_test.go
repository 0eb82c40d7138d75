//go:build integration

package cluster

import (
	"context"
	"fmt"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
	"github.com/vivarium-go/vivarium/zk"
)

// coordinator finds a group's coordinator.
func (r *rawClient) coordinator(name string) int32 {
	r.t.Helper()
	for r.ctx.Err() == nil {
		req := kmsg.NewPtrFindCoordinatorRequest()
		req.SetVersion(3)
		req.CoordinatorKey = name
		resp, err := r.try(r.any(), req)
		if err == nil {
			if f := resp.(*kmsg.FindCoordinatorResponse); f.ErrorCode == 0 {
				return f.NodeID
			}
		}
		pause(r.ctx, 10*time.Millisecond)
	}
	require.Fail(r.t, "no coordinator")
	return -1
}

// ask repeats a request to the group's coordinator while it moves or loads.
func (r *rawClient) ask(name string, req kmsg.Request, code func(kmsg.Response) int16) kmsg.Response {
	r.t.Helper()
	var last any
	for r.ctx.Err() == nil {
		resp, err := r.try(r.coordinator(name), req)
		if err == nil {
			switch c := kerr.Code(code(resp)); c {
			case kerr.NotCoordinator, kerr.CoordinatorLoadInProgress, kerr.CoordinatorNotAvailable, kerr.RequestTimedOut:
				last = c
			default:
				return resp
			}
		} else {
			last = err
		}
		pause(r.ctx, 10*time.Millisecond)
	}
	require.Fail(r.t, "no answer from the coordinator", "%v", last)
	return nil
}

// join joins a group with one protocol, and comes back with the member id it is given.
func (r *rawClient) join(name, member string) *kmsg.JoinGroupResponse {
	r.t.Helper()
	return r.joinWith(name, member, []byte("sub"))
}

// joinWith is join with something to tell of the member.
func (r *rawClient) joinWith(name, member string, metadata []byte) *kmsg.JoinGroupResponse {
	r.t.Helper()
	for {
		req := kmsg.NewPtrJoinGroupRequest()
		req.SetVersion(7)
		req.Group, req.MemberID, req.ProtocolType = name, member, "consumer"
		req.SessionTimeoutMillis, req.RebalanceTimeoutMillis = 10_000, 10_000
		p := kmsg.NewJoinGroupRequestProtocol()
		p.Name, p.Metadata = "range", metadata
		req.Protocols = append(req.Protocols, p)
		resp := r.ask(name, req, func(x kmsg.Response) int16 { return x.(*kmsg.JoinGroupResponse).ErrorCode }).(*kmsg.JoinGroupResponse)
		if kerr.Code(resp.ErrorCode) == kerr.MemberIDRequired {
			member = resp.MemberID
			continue
		}
		require.Zero(r.t, resp.ErrorCode)
		return resp
	}
}

// sync syncs; the leader gives every member its own id as assignment.
func (r *rawClient) sync(name string, j *kmsg.JoinGroupResponse) string {
	r.t.Helper()
	req := kmsg.NewPtrSyncGroupRequest()
	req.SetVersion(5)
	req.Group, req.MemberID, req.Generation = name, j.MemberID, j.Generation
	for _, m := range j.Members {
		a := kmsg.NewSyncGroupRequestGroupAssignment()
		a.MemberID, a.MemberAssignment = m.MemberID, []byte("for "+m.MemberID)
		req.GroupAssignment = append(req.GroupAssignment, a)
	}
	resp := r.ask(name, req, func(x kmsg.Response) int16 { return x.(*kmsg.SyncGroupResponse).ErrorCode }).(*kmsg.SyncGroupResponse)
	require.Zero(r.t, resp.ErrorCode)
	return string(resp.MemberAssignment)
}

// commit commits an offset of t-0.
func (r *rawClient) commit(name, member string, generation int32, offset int64) kerr.Code {
	r.t.Helper()
	req := kmsg.NewPtrOffsetCommitRequest()
	req.SetVersion(8)
	req.Group, req.MemberID, req.Generation = name, member, generation
	t := kmsg.NewOffsetCommitRequestTopic()
	t.Topic = "t"
	p := kmsg.NewOffsetCommitRequestTopicPartition()
	p.Offset, p.Metadata = offset, new("note")
	t.Partitions = append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	code := func(x kmsg.Response) int16 {
		return x.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
	}
	return kerr.Code(code(r.ask(name, req, code)))
}

// committed is the committed offset of t-0, -1 for none.
func (r *rawClient) committed(name string) int64 {
	r.t.Helper()
	req := kmsg.NewPtrOffsetFetchRequest()
	req.SetVersion(7)
	req.Group = name
	resp := r.ask(name, req, func(x kmsg.Response) int16 { return x.(*kmsg.OffsetFetchResponse).ErrorCode }).(*kmsg.OffsetFetchResponse)
	require.Zero(r.t, resp.ErrorCode)
	if len(resp.Topics) == 0 {
		return -1
	}
	require.Equal(r.t, "note", *resp.Topics[0].Partitions[0].Metadata)
	return resp.Topics[0].Partitions[0].Offset
}

// heartbeat says that a member lives.
func (r *rawClient) heartbeat(name string, j *kmsg.JoinGroupResponse) kerr.Code {
	req := kmsg.NewPtrHeartbeatRequest()
	req.SetVersion(4)
	req.Group, req.MemberID, req.Generation = name, j.MemberID, j.Generation
	code := func(x kmsg.Response) int16 { return x.(*kmsg.HeartbeatResponse).ErrorCode }
	return kerr.Code(code(r.ask(name, req, code)))
}

func TestGroupOfTwo(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		a, b := newRawClient(ctx, t, c), newRawClient(ctx, t, c)
		defer a.close()
		defer b.close()
		a.create("t", 1, 1, nil)
		ja := a.join("g", "")
		require.Equal(t, "for "+ja.MemberID, a.sync("g", ja))
		require.Equal(t, int64(-1), a.committed("g"))
		require.Equal(t, kerr.None, a.commit("g", ja.MemberID, ja.Generation, 5))
		require.Equal(t, int64(5), a.committed("g"))
		require.Equal(t, kerr.IllegalGeneration, a.commit("g", ja.MemberID, ja.Generation+1, 6))

		joined := make(chan *kmsg.JoinGroupResponse)
		go func() { joined <- b.join("g", "") }()
		testwait.Until(t, "the first member hears of the second", func() bool { return a.heartbeat("g", ja) == kerr.RebalanceInProgress })
		ja = a.join("g", ja.MemberID)
		jb := <-joined
		require.Equal(t, ja.Generation, jb.Generation)
		require.Len(t, ja.Members, 2, "the leader sees everybody")
		require.Empty(t, jb.Members)
		synced := make(chan string)
		go func() { synced <- b.sync("g", jb) }()
		require.Equal(t, "for "+ja.MemberID, a.sync("g", ja))
		require.Equal(t, "for "+jb.MemberID, <-synced)

		leave := kmsg.NewPtrLeaveGroupRequest()
		leave.SetVersion(4)
		leave.Group = "g"
		m := kmsg.NewLeaveGroupRequestMember()
		m.MemberID = jb.MemberID
		leave.Members = append(leave.Members, m)
		require.Zero(t, b.do(1, leave).(*kmsg.LeaveGroupResponse).Members[0].ErrorCode)
		require.Equal(t, kerr.RebalanceInProgress, a.heartbeat("g", ja))

		describe := kmsg.NewPtrDescribeGroupsRequest()
		describe.SetVersion(5)
		describe.Groups = []string{"g", "unknown"}
		d := a.do(1, describe).(*kmsg.DescribeGroupsResponse)
		require.Equal(t, "PreparingRebalance", d.Groups[0].State)
		require.Equal(t, "Dead", d.Groups[1].State)

		// The member that is left falls silent.
		testwait.Until(t, "the group becomes empty", func() bool {
			return a.do(1, describe).(*kmsg.DescribeGroupsResponse).Groups[0].State == "Empty"
		})
		del := kmsg.NewPtrDeleteGroupsRequest()
		del.SetVersion(2)
		del.Groups = []string{"g"}
		require.Zero(t, a.do(1, del).(*kmsg.DeleteGroupsResponse).Groups[0].ErrorCode)
		require.Equal(t, int64(-1), a.committed("g"))
	})
}

// P14: members and offsets survive the death of their coordinator, however often it dies.
func TestGroupSurvivesItsCoordinator(t *testing.T) {
	inBubble(t, 2*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 3, nil)
		r.awaitTopic("t")
		j := r.join("g", "")
		require.Equal(t, "for "+j.MemberID, r.sync("g", j))
		for i := range 4 {
			require.Equal(t, kerr.None, r.commit("g", j.MemberID, j.Generation, int64(10+i)))
			victim := r.coordinator("g")
			require.NoError(t, c.Kill(victim))
			require.Equal(t, int64(10+i), r.committed("g"), "after the death of %d", victim)
			require.Equal(t, kerr.None, r.heartbeat("g", j), "the generation goes on")
			require.Equal(t, kerr.None, r.commit("g", j.MemberID, j.Generation, int64(100+i)))
			require.NoError(t, c.Restart(ctx, victim))
			for part := range int32(4) {
				testwait.Until(t, "all are in sync again", func() bool { return len(isr(c, topicname.Offsets, part)) == 3 })
			}
			require.Equal(t, int64(100+i), r.committed("g"))
		}
	})
}

// Many commits at once are appended as few batches, and each gets its response.
func TestCommitsAreGrouped(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.coordinator("g")
		done := make(chan kerr.Code)
		for i := range 50 {
			go func() {
				one := newRawClient(ctx, t, c)
				defer one.close()
				done <- one.commit(fmt.Sprint("g", i), "", -1, int64(i))
			}()
		}
		for range 50 {
			require.Equal(t, kerr.None, <-done)
		}
		for i := range 50 {
			require.Equal(t, int64(i), r.committed(fmt.Sprint("g", i)))
		}
	})
}

// A commit that is too large for the topic is refused alone: others that wait with it are not.
func TestLargeCommitFailsAlone(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1, Broker: brokercfg.Config{OffsetsTopicNumPartitions: 1}}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Equal(t, kerr.None, r.commit("g", "", -1, 1))
		groups := c.Broker(1).Groups()
		commit := func(name string, offsets int) <-chan kerr.Code {
			done := make(chan kerr.Code, 1)
			cm := classicgroup.Commit{Group: name, Generation: -1, Offsets: make([]classicgroup.OffsetCommit, offsets)}
			for i := range cm.Offsets {
				cm.Offsets[i].Topic, cm.Offsets[i].Partition, cm.Offsets[i].Metadata = "t", int32(i), strings.Repeat("m", 4096)
			}
			groups.Commit(cm, func(code kerr.Code) { done <- code })
			return done
		}
		p := offsetsPartition(c, "g")
		resume := p.Pause()
		first := commit("first", 1)
		synctest.Wait() // it is being appended; what comes now waits together
		small, large, last := commit("small", 1), commit("large", 400), commit("last", 1)
		resume()
		require.Equal(t, kerr.None, <-first)
		require.Equal(t, kerr.None, <-small)
		require.Equal(t, kerr.UnknownServerError, <-large)
		require.Equal(t, kerr.None, <-last)
	})
}

// A text that is too long costs its own partition's offset, not those that are committed with it.
func TestLongTextFailsAlone(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 2, 1, nil)
		require.Equal(t, kerr.None, r.commit("g", "", -1, 1))
		req := kmsg.NewPtrOffsetCommitRequest()
		req.SetVersion(8)
		req.Group = "g"
		req.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{
			{Partition: 0, Offset: 2, Metadata: new("note")},
			{Partition: 1, Offset: 2, Metadata: new(strings.Repeat("m", 5000))},
		}}}
		req.Generation = -1
		answers := r.do(1, req).(*kmsg.OffsetCommitResponse).Topics[0].Partitions
		require.Equal(t, int16(kerr.None), answers[0].ErrorCode)
		require.Equal(t, int16(kerr.OffsetMetadataTooLarge), answers[1].ErrorCode)
		require.Equal(t, int64(2), r.committed("g"))
	})
}

// A batch that cannot be decompressed, from before brokers looked at records, does not make the groups of its partition
// forget their offsets.
func TestGroupsOutliveABadBatch(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1, Broker: brokercfg.Config{OffsetsTopicNumPartitions: 1}}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Equal(t, kerr.None, r.commit("before", "", -1, 5))
		var b batch.Builder
		require.NoError(t, b.Append(1, []byte("k"), make([]byte, 1000), nil))
		bad, err := b.BuildCompressed(batch.NewSpec(), batch.Gzip, func(dst, src []byte) ([]byte, error) {
			return codec.Compress(dst, src, batch.Gzip, 0)
		})
		require.NoError(t, err)
		p := c.Broker(1).ReplicaHost().OfTopic(topicname.Offsets)[0]
		in, err := p.Log().Inspect(bad, 1, nil)
		require.NoError(t, err)
		copy(batch.Section(bad), "no gzip")
		batch.SetMaxTimestamp(bad, 1) // new CRC
		_, err = p.Log().AppendAsLeader(p.Role().Epoch, in, 1)
		require.NoError(t, err)
		require.Equal(t, kerr.None, r.commit("after", "", -1, 6))
		require.NoError(t, c.Kill(1))
		r.close()
		require.NoError(t, c.Restart(ctx, 1))
		require.Equal(t, int64(5), r.committed("before"))
		require.Equal(t, int64(6), r.committed("after"))
	})
}

// A member that waits for others does not hold up its coordinator's graceful end.
func TestGracefulStopOfACoordinator(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.sync("g", r.join("g", ""))
		second := newRawClient(ctx, t, c)
		defer second.close()
		req := kmsg.NewPtrJoinGroupRequest()
		req.SetVersion(3)
		req.Group, req.ProtocolType, req.SessionTimeoutMillis, req.RebalanceTimeoutMillis = "g", "consumer", 10_000, 100_000
		req.Protocols = []kmsg.JoinGroupRequestProtocol{{Name: "range"}}
		answers := make(chan kmsg.Response, 1)
		go func() {
			resp, _ := second.try(1, req)
			answers <- resp
		}()
		synctest.Wait()
		require.Empty(t, answers)
		began := time.Now()
		require.NoError(t, c.Stop(ctx, 1))
		require.Less(t, time.Since(began), time.Second)
		require.Equal(t, int16(kerr.NotCoordinator), (<-answers).(*kmsg.JoinGroupResponse).ErrorCode)
	})
}

// A group starts anew in a topic that has only its name in common with the one that it consumed.
func TestOffsetsGoWithTheirTopic(t *testing.T) {
	withTopic(t, localcluster.Config{}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Equal(t, kerr.None, r.commit("g", "", -1, 5))
		req := kmsg.NewPtrDeleteTopicsRequest()
		req.SetVersion(5)
		req.TimeoutMillis, req.TopicNames = 10_000, []string{"t"}
		require.Zero(t, r.do(r.any(), req).(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode)
		r.create("t", 1, 3, nil)
		testwait.Until(t, "the offset is forgotten", func() bool { return r.committed("g") == -1 })
	})
}

// An offset that is committed while its group is being deleted is there afterwards, as it is in the log.
func TestCommitBehindADeletion(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Equal(t, kerr.None, r.commit("g", "", -1, 5))
		groups := c.Broker(1).Groups()
		p := offsetsPartition(c, "g")
		resume := p.Pause()
		codes := make(chan kerr.Code, 2)
		go func() { codes <- groups.DeleteGroup(ctx, "g") }()
		synctest.Wait()
		commit := classicgroup.OffsetCommit{Topic: "t", Offset: classicgroup.Offset{Offset: 6, Metadata: "note"}}
		groups.Commit(classicgroup.Commit{Group: "g", Generation: -1, Offsets: []classicgroup.OffsetCommit{commit}}, func(code kerr.Code) { codes <- code })
		resume()
		require.Equal(t, kerr.None, <-codes)
		require.Equal(t, kerr.None, <-codes)
		require.Equal(t, int64(6), r.committed("g"))
	})
}

// An offset that is committed just before its group is deleted is forgotten with the others, by the next coordinator
// too.
func TestCommitBeforeADeletion(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Equal(t, int64(-1), r.committed("g"))
		codes := make(chan kerr.Code, 2)
		commitWhileLocked(c, "g", 5, codes, func() {
			go func() { codes <- c.Broker(1).Groups().DeleteGroup(ctx, "g") }()
			synctest.Wait()
		})
		require.Equal(t, kerr.None, <-codes)
		require.Equal(t, kerr.None, <-codes)
		require.Equal(t, int64(-1), r.committed("g"))
		require.NoError(t, c.Kill(1))
		r.close()
		require.NoError(t, c.Restart(ctx, 1))
		require.Equal(t, int64(-1), r.committed("g"))
	})
}

// An offset that is committed while the one before it expires, or is forgotten with its topic, stays.
func TestCommitBeforeForgetting(t *testing.T) {
	inBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, Broker: brokercfg.Config{OffsetsRetention: time.Minute}})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 1, nil)
		require.Equal(t, kerr.None, r.commit("g", "", -1, 5))
		pause(ctx, 2*time.Minute)
		expiry := time.Now().UnixMilli()
		for i, forget := range []func(groups *consumergroup.Groups, now int64){
			func(groups *consumergroup.Groups, _ int64) { groups.Expire(expiry) },
			func(groups *consumergroup.Groups, now int64) { groups.ForgetTopic(now, "t", now-1) },
		} {
			codes := make(chan kerr.Code, 1)
			commitWhileLocked(c, "g", int64(6+i), codes, func() {
				require.Equal(t, kerr.None, withGroups(c.Broker(1), "g", forget))
			})
			require.Equal(t, kerr.None, <-codes)
			synctest.Wait()
			require.Equal(t, int64(6+i), r.committed("g"))
			pause(ctx, time.Second)
		}
	})
}

// Clients before Kafka 2.1 may say for how long an offset is to be kept: shorter than the broker would, or longer.
func TestCommitWithRetention(t *testing.T) {
	inBubble(t, 5*time.Hour, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, Broker: brokercfg.Config{OffsetsRetention: time.Hour}})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 1, nil)
		want := map[string]time.Duration{"short": time.Minute, "usual": -time.Millisecond, "long": math.MaxInt64}
		for name, retention := range want {
			req := kmsg.NewPtrOffsetCommitRequest()
			req.SetVersion(4)
			req.Group, req.Generation, req.RetentionTimeMillis = name, -1, retention.Milliseconds()
			p := kmsg.OffsetCommitRequestTopicPartition{Offset: 5, Metadata: new("note")}
			req.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{p}}}
			code := func(x kmsg.Response) int16 { return x.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode }
			require.Zero(t, code(r.ask(name, req, code)))
		}
		kept := func() (names []string) {
			for name := range want {
				if r.committed(name) == 5 {
					names = append(names, name)
				}
			}
			return names
		}
		require.ElementsMatch(t, []string{"short", "usual", "long"}, kept())
		pause(ctx, 30*time.Minute)
		require.ElementsMatch(t, []string{"usual", "long"}, kept())
		pause(ctx, time.Hour)
		require.ElementsMatch(t, []string{"long"}, kept())
	})
}

// A consumer that gets a partition while its former owner's commit is under way is told to ask again, and not to go on
// from before that.
func TestFetchWhileCommitting(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Equal(t, kerr.None, r.commit("g", "", -1, 5))
		fetch := func(version int16) (kerr.Code, int64) {
			req := kmsg.NewPtrOffsetFetchRequest()
			req.SetVersion(version)
			req.Group, req.RequireStable = "g", true
			req.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: []int32{0}}}
			p := r.do(1, req).(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0]
			return kerr.Code(p.ErrorCode), p.Offset
		}
		codes := make(chan kerr.Code, 1)
		commitWhileLocked(c, "g", 6, codes, func() {
			code, offset := fetch(7)
			require.Equal(t, kerr.UnstableOffsetCommit, code)
			require.Equal(t, int64(-1), offset)
			code, offset = fetch(6)
			require.Equal(t, kerr.None, code)
			require.Equal(t, int64(5), offset)
		})
		require.Equal(t, kerr.None, <-codes)
		code, offset := fetch(7)
		require.Equal(t, kerr.None, code)
		require.Equal(t, int64(6), offset)
	})
}

// commitBehindGate commits an offset of t-0 to broker 1, and calls fn before the commit is appended.
func commitWhileLocked(c *localcluster.Cluster, name string, offset int64, codes chan<- kerr.Code, fn func()) {
	p := offsetsPartition(c, name)
	defer p.Pause()()
	commit := classicgroup.OffsetCommit{Topic: "t", Offset: classicgroup.Offset{Offset: offset, Metadata: "note"}}
	c.Broker(1).Groups().Commit(classicgroup.Commit{Group: name, Generation: -1, Offsets: []classicgroup.OffsetCommit{commit}}, func(code kerr.Code) { codes <- code })
	synctest.Wait()
	fn()
}

// offsetsPartition is broker 1's replica of the partition that a group's offsets are in.
func offsetsPartition(c *localcluster.Cluster, name string) *replicahost.Replica {
	partitions := c.Broker(1).View().Image().Topics.Get(topicname.Offsets).Partitions
	p, _ := c.Broker(1).ReplicaHost().Find(topicname.Offsets, classicgroup.PartitionFor(name, int32(len(partitions))))
	return p.(*replicahost.Replica)
}

// Groups without members or offsets, which anybody can make up, are not kept for as long as offsets are.
func TestEmptyGroupsAreForgotten(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Equal(t, kerr.None, r.commit("kept", "", -1, 5))
		synctest.Wait() // for the other partitions to be loaded
		groups := c.Broker(1).Groups()
		r.coordinator("g")
		for _, name := range []string{"a", "b"} {
			j := r.join(name, "")
			code, _ := groups.Leave(name, []classicgroup.Leaver{{MemberID: j.MemberID}})
			require.Equal(t, kerr.None, code)
		}
		for _, s := range groups.Shards() {
			require.Equal(t, kerr.None, s.Do((*consumergroup.Groups).Expire))
		}
		synctest.Wait()
		left, code := groups.List()
		require.Equal(t, kerr.None, code)
		require.Len(t, left, 1)
		require.Equal(t, "kept", left[0].Group)
	})
}

// A stopping broker retires its shards while the metadata still names it, so no other broker lists their groups.
func TestRetiredCoordinatorRefusesToList(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(_ context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Equal(t, kerr.None, r.commit("billing", "", -1, 5))
		groups := c.Broker(1).Groups()
		groups.Retire()
		_, code := groups.List()
		require.Equal(t, kerr.CoordinatorLoadInProgress, code)
	})
}

// The partitions of __consumer_offsets say where each group lives: with more of them groups would be looked for where
// they are not.
func TestGroupsAreNotMoved(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		names := []string{"a", "b", "c", "d", "e"}
		for _, name := range names {
			require.Equal(t, kerr.None, r.commit(name, "", -1, 7))
		}
		grow := kmsg.NewPtrCreatePartitionsRequest()
		grow.TimeoutMillis = 5000
		grow.Topics = []kmsg.CreatePartitionsRequestTopic{{Topic: topicname.Offsets, Count: 9}}
		code := r.do(1, grow).(*kmsg.CreatePartitionsResponse).Topics[0].ErrorCode
		for _, name := range names {
			require.Equal(t, int64(7), r.committed(name))
		}
		require.Equal(t, int16(kerr.InvalidRequest), code)
	})
}

// A topic may be deleted while the coordinator of its consumers is down: whoever takes over forgets the offsets.
func TestOffsetsAreForgottenByTheNextCoordinator(t *testing.T) {
	withTopic(t, localcluster.Config{}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		name := "g"
		for r.coordinator(name) == c.Controller() { // the controller is to delete the topic
			name += "g"
		}
		require.Equal(t, kerr.None, r.commit(name, "", -1, 7))
		require.NoError(t, c.Kill(r.coordinator(name)))
		r.deleteTopic(r.any(), "t")
		testwait.Until(t, "the offset is forgotten", func() bool { return r.committed(name) == -1 })
	})
}

// No broker may be left that has seen a topic's deletion. The test deletes the znodes as the killed controller would.
func TestOffsetsAreForgottenAfterAKill(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Equal(t, kerr.None, r.commit("g", "", -1, 7))
		stone := zklayout.Tombstone{Topic: "t", ID: c.Broker(1).View().Image().Topics.Get("t").ID, Replicas: [][]int32{{1, 2}}} // 2 never confirms
		restart := func(meanwhile func()) {
			require.NoError(t, c.Kill(1))
			r.close()
			meanwhile()
			require.NoError(t, c.Restart(ctx, 1))
			pause(ctx, time.Second)
		}
		restart(func() {
			z, err := c.Ensemble().Connect(ctx)
			require.NoError(t, err)
			defer z.Close()
			_, err = z.Create(ctx, zklayout.TombstonePath(stone.ID), zklayout.EncodeTombstone(stone), zk.Persistent)
			require.NoError(t, err)
			require.NoError(t, z.DeleteAll(ctx, zklayout.TopicPath("t")))
			require.NoError(t, z.DeleteAll(ctx, zklayout.TopicConfigPath("t")))
		})
		require.Equal(t, int64(-1), r.committed("g"))

		r.create("t", 1, 1, nil)
		r.awaitTopic("t")
		require.Equal(t, kerr.None, r.commit("g", "", -1, 3))
		restart(func() {})
		require.Contains(t, c.Broker(1).View().Image().Tombstones, stone.ID)
		require.Equal(t, int64(3), r.committed("g"), "the new topic's offset stays")
	})
}

// An empty group's clock keeps running, so a member that joins it is not expired at once.
func TestGroupJoinedAfterAPause(t *testing.T) {
	inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		j := r.join("g", "")
		r.sync("g", j)
		code, codes := c.Broker(1).Groups().Leave("g", []classicgroup.Leaver{{MemberID: j.MemberID}})
		require.Equal(t, kerr.None, code)
		require.Equal(t, []kerr.Code{kerr.None}, codes)
		pause(ctx, time.Minute)
		j = r.join("g", "")
		pause(ctx, 2*coordinator.TickPeriod)
		require.Equal(t, "for "+j.MemberID, r.sync("g", j))
	})
}

// A coordinator may hear late that a topic was deleted: what was committed for a new one of its name since is not the
// old one's.
func TestOffsetsOfTheNewTopicStay(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Broker: brokercfg.Config{ZookeeperSessionTimeout: 20 * time.Second}})
		r := newRawClient(ctx, t, c)
		defer r.close()
		controller, name := c.Controller(), "g"
		for r.coordinator(name) == controller {
			name += "g"
		}
		require.Zero(t, r.createOn(controller, "t", controller))
		late := r.coordinator(name)
		testwait.Until(t, "the coordinator knows the topic", func() bool { return r.commit(name, "", -1, 7) == kerr.None })
		cutOff(c, late)
		r.deleteTopic(controller, "t")
		require.Zero(t, r.createOn(controller, "t", controller))
		pause(ctx, time.Second)
		require.Equal(t, kerr.None, r.commit(name, "", -1, 3))
		memoryOf(c).Heal()
		id := c.Broker(controller).View().Image().Topics.Get("t").ID
		testwait.Until(t, "the coordinator hears of the new topic", func() bool { return c.Broker(late).View().Image().Topics.Get("t").ID == id })
		synctest.Wait()
		require.Equal(t, int64(3), r.committed(name))
	})
}

// The members' metadata has a budget, which is freed when they leave.
func TestMembersMetadataIsBounded(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		cfg := brokercfg.Config{QueuedRequestBytesMax: 1 << 20, OffsetsTopicNumPartitions: 1}
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, Broker: cfg})
		r := newRawClient(ctx, t, c)
		defer r.close()
		require.Equal(t, int64(-1), r.committed("g"))
		join := func(name string) (code kerr.Code) {
			j := classicgroup.Join{NewMemberID: "m", SessionTimeout: 10_000, ProtocolType: "consumer"}
			j.Protocols = []classicgroup.Protocol{{Name: "range", Metadata: make([]byte, 200<<10)}}
			c.Broker(1).Groups().Join(name, j, func(r classicgroup.JoinReply) { code = r.Code })
			pause(ctx, 2*coordinator.TickPeriod)
			return code
		}
		for i := range 5 {
			require.Equal(t, kerr.None, join(fmt.Sprint("g", i)))
		}
		require.Equal(t, kerr.CoordinatorNotAvailable, join("g5"))
		pause(ctx, 10*time.Second)
		require.Equal(t, kerr.None, join("g5"))
	})
}

// A commit that reaches a coordinator just as it resigns is sent to the next one, not rejected as wrong.
func TestCommitToAResigningCoordinator(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		require.Equal(t, int64(-1), r.committed("g"))
		s, code := c.Broker(1).Groups().Shard("g")
		require.Equal(t, kerr.None, code)
		s.Close()
		codes := make(chan kerr.Code, 3)
		groups := c.Broker(1).Groups()
		groups.Commit(classicgroup.Commit{Group: "g", Generation: -1}, func(code kerr.Code) { codes <- code })
		groups.Join("g", classicgroup.Join{NewMemberID: "m"}, func(r classicgroup.JoinReply) { codes <- r.Code })
		groups.Sync("g", classicgroup.Sync{MemberID: "m"}, func(r classicgroup.SyncReply) { codes <- r.Code })
		for range 3 {
			require.Equal(t, kerr.NotCoordinator, <-codes)
		}
	})
}

// A group with members is not deleted, and its offsets are not either; the client is told why.
func TestGroupInUseIsNotDeleted(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1, Broker: brokercfg.Config{OffsetsTopicNumPartitions: 1}}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.sync("g", r.join("g", ""))
		groups := c.Broker(1).Groups()
		require.Equal(t, kerr.NonEmptyGroup, groups.DeleteGroup(ctx, "g"))
		_, code := groups.Delete(ctx, "g", []classicgroup.TopicPartition{{Topic: "t"}})
		require.Equal(t, kerr.NonEmptyGroup, code)
		require.Equal(t, kerr.GroupIDNotFound, groups.DeleteGroup(ctx, "nobody"))
	})
}
