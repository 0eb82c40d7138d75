package broker

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/tenant"
	"github.com/vivarium-go/vivarium/mq/internal/delay"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/peer"
	"github.com/vivarium-go/vivarium/mq/internal/queues"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// queueHost is the broker as package queues sees it.
type queueHost struct {
	*queues.Service
	b *Broker
	// Calls to stores have connections of their own: acknowledgements wait for them, and must not wait for a topic of dead letters.
	calls, others *peer.Sender[*peer.Call]
}

func startQueues(b *Broker) *queueHost {
	q := &queueHost{b: b}
	q.calls = peer.NewSender(b.ctx, b.dialer, b.image.Load, peer.Pipeline)
	q.others = peer.NewSender(b.ctx, b.dialer, b.image.Load, peer.Pipeline)
	q.Service = queues.Start(b.ctx, queues.Config{
		Cluster: q, Logs: b.host, CatchUp: q.catchUp, GroupsMax: b.cfg.GroupsMax,
		SessionsMax: b.cfg.ShareSessionsMax, CacheBytesMax: b.cfg.QueuedRequestBytesMax, Logger: b.cfg.Logger,
	})
	return q
}

// close returns when no goroutine is left. The broker's context has ended.
func (q *queueHost) close() {
	q.Close()
	q.calls.Close()
	q.others.Close()
}

// roleChanged takes note of a partition's new role. It is told them in order, and never blocks.
func (q *queueHost) roleChanged(p *localReplica, role replica.Role) {
	switch leads := role.Kind == replica.Leader; {
	case p.topic == delay.Topic && leads:
		q.LeadDelays(p, coordinatorLog{p}, role.Epoch)
	case p.topic == backend.ShareTopic && leads:
		q.Stores.Lead(p.key.Index, coordinatorLog{p}, role.Epoch)
	case p.topic == backend.ShareTopic:
		q.Stores.Resign(p.key.Index)
	}
}

// Image implements queues.Cluster.
func (q *queueHost) Image() *meta.Image { return q.b.image.Load() }

// Settings implements queues.Cluster.
func (q *queueHost) Settings(img *meta.Image, group string) *share.Settings {
	return q.b.cfg.ShareSettings(img, group)
}

// catchUp is queues.Config.CatchUp. Without ZooKeeper the image has to do.
func (q *queueHost) catchUp(ctx context.Context, group string) {
	session, node := q.b.session.Load(), configNodeOf(backend.Resource{Type: kmsg.ConfigResourceTypeGroupConfig, Name: group})
	if session == nil || session.zk.Sync(ctx, node.path) != nil {
		return
	}
	if config, _, err := node.read(ctx, session.zk); err == nil {
		q.b.admin.awaitConfig(ctx, &node, config)
	}
}

// Rules implements queues.Cluster.
func (q *queueHost) Rules(img *meta.Image, t *meta.Topic) queues.Rules {
	log := q.b.cfg.TopicSettings(img, t).Log
	return queues.Rules{BatchBytesMax: log.MaxMessageBytes, NeedsKeys: log.Compacts}
}

// Create implements queues.Cluster.
func (q *queueHost) Create(ctx context.Context, topic string) kerr.Code {
	ctx, cancel := context.WithTimeout(ctx, ensembleTimeout)
	defer cancel()
	if topic == backend.ShareTopic {
		return q.b.admin.ensureDefaultTopic(ctx, topic)
	}
	return q.b.admin.ensureTopic(ctx, topic, -1, -1, map[string]string{share.KeyTakesLetters: "true"})
}

// AddLetterSources implements queues.Cluster.
func (q *queueHost) AddLetterSources(ctx context.Context, topic, sources string) kerr.Code {
	of := backend.Resource{Type: kmsg.ConfigResourceTypeTopic, Name: topic}
	return q.b.admin.AlterConfig(ctx, of, map[string]*string{share.KeyLetterSources: &sources}, false, false).Code
}

// Ask implements queues.Cluster.
func (q *queueHost) Ask(ctx context.Context, broker int32, req kmsg.Request) (kmsg.Response, error) {
	if req.Key() == int16(kmsg.WriteShareGroupState) {
		return peer.Ask(ctx, q.calls, broker, req)
	}
	return peer.Ask(ctx, q.others, broker, req)
}

// ShareHeartbeat implements backend.ShareMembers.
func (g *groupCoordinator) ShareHeartbeat(name string, hb consumergroup.Heartbeat, done func(consumergroup.HeartbeatReply)) {
	g.heartbeat(name, hb, done, (*consumergroup.Groups).ShareHeartbeat)
}

// DescribeShare implements backend.ShareMembers.
func (g *groupCoordinator) DescribeShare(name string) (d consumergroup.Description, code kerr.Code) {
	known := false
	if code = g.do(name, func(groups *consumergroup.Groups, _ int64) { d, known = groups.DescribeShare(name) }); !known {
		code = cmp.Or(code, kerr.GroupIDNotFound)
	}
	return d, code
}

// VacantShare implements backend.ShareMembers.
func (g *groupCoordinator) VacantShare(ctx context.Context, name string, create bool) kerr.Code {
	return g.await(ctx, name, func(groups *consumergroup.Groups, now int64, token tenant.Token) {
		groups.VacantShare(now, token, name, create)
	})
}

// deleteShare deletes a share group's progress, and then the group: after a failure in between, it is there to be deleted again.
func (g *groupCoordinator) deleteShare(ctx context.Context, name string) kerr.Code {
	ctx, cancel := context.WithTimeout(ctx, ensembleTimeout)
	defer cancel()
	if code := g.VacantShare(ctx, name, false); code != kerr.None {
		return code
	}
	if code := g.b.queues.Call(ctx, &share.Call{Op: share.Delete, Group: name}).Code; code != kerr.None {
		return code
	}
	return g.await(ctx, name, func(groups *consumergroup.Groups, now int64, token tenant.Token) {
		groups.DeleteShare(now, token, name)
	})
}
