package broker

import (
	"cmp"
	"context"
	"encoding/hex"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
)

// groupCoordinator coordinates the groups in those partitions of __consumer_offsets that this broker leads (R13). It
// implements the Members, Offsets, Groups, Consumers and ShareMembers of package backend.
type groupCoordinator struct {
	*parts
	queues *queueHost // holds the progress of share groups
	shards *coordinator.Coordinator[*consumergroup.Groups]

	registryTurns registryTurns

	mu struct {
		sync.RWMutex
		// deleted says when topics were deleted, in milliseconds, for partitions that are loaded later.
		deleted map[string]int64
		swept   int // the size of deleted after old entries were last removed
	}
	// metadata is the size in bytes of all members' metadata: the count of the last tick, plus what has arrived since.
	metadata atomic.Int64
	// forgetting are the goroutines that remove the offsets of deleted topics.
	forgetting sync.WaitGroup
	rngMu      sync.Mutex
	rng        *rand.Rand
}

func newGroupCoordinator(b *parts, queues *queueHost) *groupCoordinator {
	g := &groupCoordinator{parts: b, queues: queues, rng: b.random.source(), registryTurns: newRegistryTurns()}
	g.mu.deleted = map[string]int64{}
	cfg := classicgroup.Config{
		MembersMax: b.cfg.GroupMaxSize, SessionTimeoutMin: b.cfg.GroupMinSessionTimeout.Milliseconds(),
		SessionTimeoutMax: b.cfg.GroupMaxSessionTimeout.Milliseconds(), InitialRebalanceDelay: b.cfg.GroupInitialRebalanceDelay.Milliseconds(),
		KeptSuffix:       share.RedriveSuffix,
		OffsetsRetention: b.cfg.OffsetsRetention.Milliseconds(), ExpiryCheckInterval: b.cfg.OffsetsRetentionCheckInterval.Milliseconds(),
		GroupsMax: b.cfg.GroupsMax, HasEnded: b.hasEnded,
	}
	g.shards = coordinator.New(coordinator.Config[*consumergroup.Groups]{
		New: func() *consumergroup.Groups { return consumergroup.NewGroups(b.consumerGroupConfig(), cfg) },
		Loaded: func(groups *consumergroup.Groups, now int64) {
			groups.SetTopics(b.view.Image())
			for topic, at := range g.deletedTopics() {
				groups.ForgetTopic(now, topic, at)
			}
		},
		Ticked: g.countMetadata, Pace: memnet.Pace(b.cfg.Network),
		Clock:  b.cfg.Clock,
		Logger: b.cfg.Logger.With("topic", backend.OffsetsTopic),
	})
	return g
}

// countMetadata recounts the members' metadata, and gives the groups the newest topics.
func (g *groupCoordinator) countMetadata() {
	metadata := int64(0)
	for _, s := range g.shards.Shards() {
		s.Do(func(groups *consumergroup.Groups, _ int64) {
			groups.SetTopics(g.view.Image())
			metadata += groups.MetadataBytes()
		})
	}
	g.metadata.Store(metadata)
}

// roleChanged is called with each role of a replica, in order. It never blocks.
func (g *groupCoordinator) roleChanged(p *replicahost.Replica, role replicastate.Role) {
	switch {
	case p.Topic() != backend.OffsetsTopic:
	case role.Kind == replicastate.Leader:
		g.shards.Lead(p.Key().Index, p.StateLog(), role.Epoch)
	default:
		g.shards.Resign(p.Key().Index)
	}
}

// topicsChanged removes the offsets of topics that a new image has deleted. In the first image, those are the topics
// with tombstones: the cluster may have been killed before its coordinators heard of them.
func (g *groupCoordinator) topicsChanged(before, after *metadata.Image, changed []string) {
	for _, name := range changed {
		if old := before.Topics.Get(name); old != nil && !old.ID.IsZero() {
			g.forgetIfDeleted(after, name, old.ID)
		}
	}
	if before.ClusterID == "" {
		for id, t := range after.Tombstones {
			g.forgetIfDeleted(after, t.Topic, id)
		}
	}
}

// forgetIfDeleted removes the offsets of a topic, unless the image has it.
func (g *groupCoordinator) forgetIfDeleted(img *metadata.Image, name string, id zklayout.ID) {
	at := g.cfg.Clock.Now()
	oldest := at - deletedKept.Milliseconds()
	if current := img.Topics.Get(name); current != nil {
		if current.ID == id {
			return
		}
		at = min(at, current.Created-1) // this broker may learn late, and later commits belong to the new topic
	}
	g.mu.Lock()
	if len(g.mu.deleted) > 2*g.mu.swept {
		maps.DeleteFunc(g.mu.deleted, func(_ string, t int64) bool { return t < oldest })
		g.mu.swept = len(g.mu.deleted)
	}
	g.mu.deleted[name] = at
	g.mu.Unlock()
	g.forgetting.Go(func() {
		for _, s := range g.shards.Shards() {
			s.Do(func(groups *consumergroup.Groups, now int64) { groups.ForgetTopic(now, name, at) })
		}
	})
}

// deletedKept is how long deleted topics are remembered. It is longer than any group stays without a coordinator.
const deletedKept = time.Hour

// deletedTopics returns when topics were deleted.
func (g *groupCoordinator) deletedTopics() map[string]int64 {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return maps.Clone(g.mu.deleted)
}

// groupShard has the groups of one partition.
type groupShard = coordinator.Shard[*consumergroup.Groups]

// shard returns the shard of a group, or the code that says why it is not here.
func (g *groupCoordinator) shard(name string) (*groupShard, kerr.Code) {
	if len(name) > backend.GroupNameMax {
		return nil, kerr.InvalidGroupID
	}
	t := g.view.Image().Topics.Get(backend.OffsetsTopic)
	if t == nil {
		return nil, kerr.NotCoordinator
	}
	s := g.shards.Shard(classicgroup.PartitionFor(name, int32(len(t.Partitions))))
	if s == nil {
		return nil, kerr.NotCoordinator
	}
	return s, s.Available()
}

// do calls fn with the state of a group's shard, or returns why the shard is not here.
func (g *groupCoordinator) do(name string, fn func(groups *consumergroup.Groups, now int64)) kerr.Code {
	s, code := g.shard(name)
	if code != kerr.None {
		return code
	}
	return s.Do(fn)
}

// askGroups is do for a request whose reply comes later.
func askGroups[R any](g *groupCoordinator, name string, request func(groups *consumergroup.Groups, now int64, token fsm.Token), done func(R)) kerr.Code {
	s, code := g.shard(name)
	if code != kerr.None {
		return code
	}
	return coordinator.Ask(s, request, done)
}

// Coordinator implements backend.Groups: the leader of the group's partition. The first request creates the topic.
func (g *groupCoordinator) Coordinator(ctx context.Context, name string) (int32, kerr.Code) {
	if len(name) > backend.GroupNameMax {
		return -1, kerr.InvalidGroupID
	}
	return g.coordinatorOf(ctx, name, backend.OffsetsTopic, g.cfg.OffsetsTopicNumPartitions, g.cfg.OffsetsTopicReplicationFactor)
}

// NewMemberID implements backend.Members: the name and 128 random bits.
func (g *groupCoordinator) NewMemberID(name string) string {
	var b [16]byte
	g.rngMu.Lock()
	hi, lo := g.rng.Uint64(), g.rng.Uint64()
	g.rngMu.Unlock()
	for i := range 8 {
		b[i], b[8+i] = byte(hi>>(8*i)), byte(lo>>(8*i))
	}
	return name[:min(len(name), 255)] + "-" + hex.EncodeToString(b[:])
}

// Join implements backend.Members.
func (g *groupCoordinator) Join(name string, j classicgroup.Join, done func(classicgroup.JoinReply)) {
	_, code := g.shard(name)
	if size := j.MetadataBytes(); code == kerr.None && g.metadata.Add(size) > g.cfg.QueuedRequestBytesMax {
		g.metadata.Add(-size)
		code = kerr.CoordinatorNotAvailable
	}
	if code == kerr.None {
		code = askGroups(g, name, func(groups *consumergroup.Groups, now int64, token fsm.Token) {
			j.Token = token
			groups.Join(now, name, j)
		}, done)
	}
	if code != kerr.None {
		done(classicgroup.JoinReply{Code: code, Generation: -1, MemberID: j.MemberID})
	}
}

// Sync implements backend.Members.
func (g *groupCoordinator) Sync(name string, sy classicgroup.Sync, done func(classicgroup.SyncReply)) {
	code := askGroups(g, name, func(groups *consumergroup.Groups, now int64, token fsm.Token) {
		sy.Token = token
		groups.Sync(now, name, sy)
	}, done)
	if code != kerr.None {
		done(classicgroup.SyncReply{Code: code})
	}
}

// Heartbeat implements backend.Members.
func (g *groupCoordinator) Heartbeat(name, member, instance string, generation int32) kerr.Code {
	var response kerr.Code
	code := g.do(name, func(groups *consumergroup.Groups, now int64) {
		response = groups.Heartbeat(now, name, member, instance, generation)
	})
	return cmp.Or(code, response)
}

// Leave implements backend.Members.
func (g *groupCoordinator) Leave(name string, leavers []classicgroup.Leaver) (kerr.Code, []kerr.Code) {
	var codes []kerr.Code
	code := g.do(name, func(groups *consumergroup.Groups, now int64) { codes = groups.Leave(now, name, leavers) })
	return code, codes
}

// MetadataBytesMax implements backend.Offsets.
func (g *groupCoordinator) MetadataBytesMax(name string) int {
	if strings.HasSuffix(name, share.RedriveSuffix) { // a copy of the cluster commits what markLetters has stored
		return share.RedrivenBytesMax
	}
	return g.cfg.OffsetMetadataBytesMax
}

// Commit implements backend.Offsets.
func (g *groupCoordinator) Commit(c classicgroup.Commit, done func(kerr.Code)) {
	if s, code := g.shard(c.Group); code == kerr.CoordinatorLoadInProgress {
		s.AwaitLoad(coordinatorWait) // librdkafka tries a commit three times, and hands this code to its caller
	}
	code := askGroups(g, c.Group, func(groups *consumergroup.Groups, now int64, token fsm.Token) { groups.Commit(now, token, c) }, done)
	if code != kerr.None {
		done(code)
	}
}

// CommitTxn implements backend.Offsets. It first has the group's partition join the transaction, or verifies that it
// has.
func (g *groupCoordinator) CommitTxn(t backend.Txn, c classicgroup.Commit, done func(kerr.Code)) {
	s, code := g.shard(c.Group)
	var p backend.Partition
	if code == kerr.None {
		p, code = g.host.Find(backend.OffsetsTopic, s.Partition())
	}
	if code != kerr.None {
		done(joinCode(code))
		return
	}
	p.Join(&t, func(j backend.Joined) {
		code := joinCode(j.Code)
		if code == kerr.None {
			code = coordinator.Ask(s, func(groups *consumergroup.Groups, now int64, token fsm.Token) {
				groups.CommitTxn(now, token, t.Producer, t.ProducerEpoch, j.Guard, c)
			}, func(code kerr.Code) {
				if code == kerr.InvalidTxnState && t.Abortable { // the transaction has ended meanwhile
					code = kerr.TransactionAbortable
				}
				done(code)
			})
		}
		if code != kerr.None {
			done(code)
		}
	})
}

// joinCode translates the error of a group's partition that could not join a transaction. The client that commits
// offsets knows only the coordinator, not the partition.
func joinCode(code kerr.Code) kerr.Code {
	switch code {
	case kerr.NotLeaderOrFollower, kerr.UnknownTopicOrPartition:
		return kerr.NotCoordinator
	case kerr.NotEnoughReplicas: // the transaction's coordinator did not respond; the client should retry here
		return kerr.CoordinatorLoadInProgress
	}
	return code
}

// txnEnded tells the groups of a partition that the marker of a producer's transaction is replicated there. Once it
// returns, an OffsetFetch either sees the outcome or is told to retry. It does not wait.
func (g *groupCoordinator) txnEnded(partition int32, producer, markerOffset int64, commit bool) {
	if s := g.shards.Shard(partition); s != nil { // otherwise the next coordinator reads the marker from the log
		s.Report(func(groups *consumergroup.Groups, now int64) { groups.EndTxn(now, producer, markerOffset, commit) })
	}
}

// Fetch implements backend.Offsets.
func (g *groupCoordinator) Fetch(name string, partitions []classicgroup.TopicPartition, stable bool) ([]classicgroup.OffsetFetched, kerr.Code) {
	var offsets []classicgroup.OffsetFetched
	code := g.do(name, func(groups *consumergroup.Groups, _ int64) { offsets = groups.Committed(name, partitions, stable) })
	return offsets, code
}

// Delete implements backend.Offsets.
func (g *groupCoordinator) Delete(ctx context.Context, name string, partitions []classicgroup.TopicPartition) ([]kerr.Code, kerr.Code) {
	var codes []kerr.Code
	code := g.await(ctx, name, func(groups *consumergroup.Groups, now int64, token fsm.Token) {
		codes = groups.DeleteOffsets(now, token, name, partitions)
	})
	return codes, code
}

// DeleteGroup implements backend.Groups.
func (g *groupCoordinator) DeleteGroup(ctx context.Context, name string) kerr.Code {
	if code := g.deleteShare(ctx, name); code != kerr.GroupIDNotFound {
		return code
	}
	return g.await(ctx, name, func(groups *consumergroup.Groups, now int64, token fsm.Token) { groups.Delete(now, token, name) })
}

// await is askGroups that waits for the reply.
func (g *groupCoordinator) await(ctx context.Context, name string, request func(groups *consumergroup.Groups, now int64, token fsm.Token)) kerr.Code {
	reply := make(chan kerr.Code, 1)
	if code := askGroups(g, name, request, func(code kerr.Code) { reply <- code }); code != kerr.None {
		return code
	}
	select {
	case code := <-reply:
		return code
	case <-ctx.Done():
		return kerr.RequestTimedOut
	}
}

// Describe implements backend.Groups. A group that does not exist is described as Dead.
func (g *groupCoordinator) Describe(name string) (classicgroup.Snapshot, kerr.Code) {
	var snap classicgroup.Snapshot
	code := g.do(name, func(groups *consumergroup.Groups, _ int64) { snap = groups.Describe(name) })
	return snap, code
}

// List implements backend.Groups.
func (g *groupCoordinator) List() ([]consumergroup.Listed, kerr.Code) {
	var out []consumergroup.Listed
	for _, s := range g.shards.Shards() {
		if code := s.Do(func(groups *consumergroup.Groups, _ int64) { out = append(out, groups.List()...) }); code != kerr.None {
			return nil, code
		}
	}
	return out, kerr.None
}

// consumerGroupConfig has the limits of groups of the consumer protocol.
func (b *parts) consumerGroupConfig() consumergroup.Config {
	cfg := b.cfg.ConsumerLimits()
	cfg.Settings = b.consumerGroupSettings
	cfg.Share = func(group string) consumergroup.ShareLimits { return b.cfg.ShareLimits(b.view.Image(), group) }
	return cfg
}

// consumerGroupSettings returns what is set for a group of the consumer protocol.
func (b *parts) consumerGroupSettings(group string) consumergroup.Settings {
	return b.cfg.Group(b.view.Image(), group).ConsumerSettings()
}

// GroupConfigs implements backend.Consumers.
func (g *groupCoordinator) GroupConfigs(name string) []backend.ConfigValue {
	img := g.view.Image()
	return slices.DeleteFunc(g.cfg.Group(img, name).Describe(), func(v backend.ConfigValue) bool {
		return v.Name == share.KeyQueueLocks && !img.LargeQueues()
	})
}

// ConsumerHeartbeat implements backend.Consumers.
func (g *groupCoordinator) ConsumerHeartbeat(name string, hb consumergroup.Heartbeat, done func(consumergroup.HeartbeatReply)) {
	g.heartbeat(name, hb, done, (*consumergroup.Groups).ConsumerHeartbeat)
}

// heartbeat passes a heartbeat to take, if the budget for members' metadata allows it.
func (g *groupCoordinator) heartbeat(name string, hb consumergroup.Heartbeat, done func(consumergroup.HeartbeatReply), take func(*consumergroup.Groups, int64, string, consumergroup.Heartbeat)) {
	_, code := g.shard(name)
	if size := hb.Bytes(); code == kerr.None && size > 0 && g.metadata.Add(size) > g.cfg.QueuedRequestBytesMax {
		g.metadata.Add(-size)
		code = kerr.CoordinatorNotAvailable
	}
	if code == kerr.None {
		code = askGroups(g, name, func(groups *consumergroup.Groups, now int64, token fsm.Token) {
			hb.Token = token
			groups.SetTopics(g.view.Image())
			take(groups, now, name, hb)
		}, done)
	}
	if code != kerr.None {
		done(consumergroup.HeartbeatReply{Code: code})
	}
}

// ValidateFetch implements backend.Consumers.
func (g *groupCoordinator) ValidateFetch(name, member string, epoch int32) kerr.Code {
	var response kerr.Code
	if code := g.do(name, func(groups *consumergroup.Groups, _ int64) { response = groups.ValidateFetch(name, member, epoch) }); code != kerr.None {
		return code
	}
	return response
}

// DescribeConsumer implements backend.Consumers.
func (g *groupCoordinator) DescribeConsumer(name string) (consumergroup.Description, kerr.Code) {
	var d consumergroup.Description
	known := false
	code := g.do(name, func(groups *consumergroup.Groups, _ int64) { d, known = groups.DescribeConsumer(name) })
	if code == kerr.None && !known {
		code = kerr.GroupIDNotFound
	}
	return d, code
}

// DescribeAsClassic implements backend.Consumers.
func (g *groupCoordinator) DescribeAsClassic(name string) (snap classicgroup.Snapshot, code kerr.Code) {
	code = g.do(name, func(groups *consumergroup.Groups, _ int64) { snap = groups.DescribeAsClassic(name) })
	return snap, code
}

// ShareHeartbeat implements backend.ShareMembers.
func (g *groupCoordinator) ShareHeartbeat(name string, hb consumergroup.Heartbeat, done func(consumergroup.HeartbeatReply)) {
	g.heartbeat(name, hb, done, (*consumergroup.Groups).ShareHeartbeat)
}

// DescribeShare implements backend.ShareMembers.
func (g *groupCoordinator) DescribeShare(name string) (d consumergroup.Description, code kerr.Code) {
	known := false
	code = g.do(name, func(groups *consumergroup.Groups, _ int64) { d, known = groups.DescribeShare(name) })
	if !known {
		code = cmp.Or(code, kerr.GroupIDNotFound)
	}
	return d, code
}

// VacantShare implements backend.ShareMembers.
func (g *groupCoordinator) VacantShare(ctx context.Context, name string, create bool) kerr.Code {
	return g.await(ctx, name, func(groups *consumergroup.Groups, now int64, token fsm.Token) {
		groups.VacantShare(now, token, name, create)
	})
}

// deleteShare deletes a share group's progress, and then the group. After a failure in between, the group still exists
// and can be deleted again.
func (g *groupCoordinator) deleteShare(ctx context.Context, name string) kerr.Code {
	ctx, cancel := context.WithTimeout(ctx, zksession.CallTimeout)
	defer cancel()
	if code := g.VacantShare(ctx, name, false); code != kerr.None {
		return code
	}
	if g.view.Image().GroupConfig(name)[share.KeyReceivers] != "" { // the queue is no longer declared
		undeclared := map[string]*string{share.KeyReceivers: nil, share.KeyTopics: nil}
		if out := g.admin.AlterConfig(ctx, backend.Resource{Type: kmsg.ConfigResourceTypeGroupConfig, Name: name}, undeclared, false, false); out.Code != kerr.None {
			return kerr.CoordinatorNotAvailable
		}
	}
	if code := g.queues.Call(ctx, &share.Call{Op: share.Delete, Group: name}).Code; code != kerr.None {
		return code
	}
	return g.await(ctx, name, func(groups *consumergroup.Groups, now int64, token fsm.Token) {
		groups.DeleteShare(now, token, name)
	})
}
