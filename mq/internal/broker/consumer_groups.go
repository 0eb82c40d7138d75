package broker

import (
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/tenant"
	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// offersConsumerGroups says whether the broker's operator wants the consumer protocol. The cluster offers it while every live broker does.
func (b *Broker) offersConsumerGroups() bool {
	return strings.Contains(strings.ToLower(b.cfg.GroupRebalanceProtocols), "consumer")
}

// consumerGroupConfig has the limits of groups of the consumer protocol.
func (b *Broker) consumerGroupConfig() consumergroup.Config {
	return consumergroup.Config{
		Share:      func(group string) consumergroup.ShareLimits { return b.cfg.ShareLimits(b.image.Load(), group) },
		MembersMax: b.cfg.GroupMaxSize, SessionTimeout: b.cfg.GroupConsumerSessionTimeout.Milliseconds(),
		HeartbeatInterval: b.cfg.GroupConsumerHeartbeatInterval.Milliseconds(), Settings: b.consumerGroupSettings,
	}
}

// consumerGroupSettings returns what is set for a group of the consumer protocol.
func (b *Broker) consumerGroupSettings(group string) consumergroup.Settings {
	return b.cfg.Group(b.image.Load(), group).ConsumerSettings()
}

// GroupConfigs implements backend.Consumers.
func (g *groupCoordinator) GroupConfigs(name string) []backend.ConfigValue {
	return g.b.cfg.Group(g.b.image.Load(), name).Describe()
}

// ConsumerHeartbeat implements backend.Consumers.
func (g *groupCoordinator) ConsumerHeartbeat(name string, hb consumergroup.Heartbeat, done func(consumergroup.HeartbeatReply)) {
	g.heartbeat(name, hb, done, (*consumergroup.Groups).ConsumerHeartbeat)
}

// heartbeat has a heartbeat taken, if there is room for what it tells.
func (g *groupCoordinator) heartbeat(name string, hb consumergroup.Heartbeat, done func(consumergroup.HeartbeatReply), take func(*consumergroup.Groups, int64, string, consumergroup.Heartbeat)) {
	_, code := g.shard(name)
	if size := hb.Bytes(); code == kerr.None && size > 0 && g.metadata.Add(size) > g.b.cfg.QueuedRequestBytesMax {
		g.metadata.Add(-size)
		code = kerr.CoordinatorNotAvailable
	}
	if code == kerr.None {
		code = askGroups(g, name, func(groups *consumergroup.Groups, now int64, token tenant.Token) {
			hb.Token = token
			groups.SetTopics(g.b.image.Load())
			take(groups, now, name, hb)
		}, done)
	}
	if code != kerr.None {
		done(consumergroup.HeartbeatReply{Code: code})
	}
}

// ValidateFetch implements backend.Consumers.
func (g *groupCoordinator) ValidateFetch(name, member string, epoch int32) kerr.Code {
	var answer kerr.Code
	if code := g.do(name, func(groups *consumergroup.Groups, _ int64) { answer = groups.ValidateFetch(name, member, epoch) }); code != kerr.None {
		return code
	}
	return answer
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
func (g *groupCoordinator) DescribeAsClassic(name string) (snap group.Snapshot, code kerr.Code) {
	code = g.do(name, func(groups *consumergroup.Groups, _ int64) { snap = groups.DescribeAsClassic(name) })
	return snap, code
}
