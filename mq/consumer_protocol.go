package mq

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/vivarium-go/vivarium/mq/internal/transport"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

// GroupProtocol says how the members of a group divide its partitions. Members of both protocols can be in one group, so a group changes its protocol
// while its members are replaced one by one.
type GroupProtocol int8

const (
	// GroupProtocolAuto is GroupProtocolConsumer, with partitions divided as by RangeAssignor, wherever a program can rely on all that it can with
	// GroupProtocolClassic. It is GroupProtocolClassic if the configuration has Assignors, an InstanceID or a callback; if a classic member of the group
	// prefers another assignor; and on Apache Kafka and other brokers that would ignore SessionTimeout.
	GroupProtocolAuto GroupProtocol = iota
	// GroupProtocolClassic has all members give all partitions back in a rebalance, and one of them divide them anew.
	GroupProtocolClassic
	// GroupProtocolConsumer is that of KIP-848, on every broker that offers it for the group, and else GroupProtocolClassic. The broker divides the
	// partitions: evenly and with few moves, or as RangeAssignor does if that is the first of Assignors. Only the partitions that move are stopped, and
	// the callbacks get only those.
	//
	// The group's consumer.session.timeout.ms takes the place of SessionTimeout if it is set, and on Apache Kafka always. A static member whose
	// predecessor was not closed gets ErrUnreleasedInstanceID until that one's session has ended.
	GroupProtocolConsumer
)

// checkProtocol checks GroupProtocol against the Assignors that the caller has given.
func (cfg *ConsumerConfig) checkProtocol() error {
	switch {
	case cfg.GroupProtocol < GroupProtocolAuto || cfg.GroupProtocol > GroupProtocolConsumer:
		return fmt.Errorf("mq: ConsumerConfig.GroupProtocol: %d is none of GroupProtocolAuto, GroupProtocolClassic, GroupProtocolConsumer", cfg.GroupProtocol)
	case cfg.GroupProtocol == GroupProtocolConsumer && len(cfg.Assignors) > 0 && cfg.Assignors[0] != RangeAssignor:
		return errors.New("mq: ConsumerConfig.Assignors: with GroupProtocolConsumer the broker assigns, so the first can only be RangeAssignor")
	}
	return nil
}

// assignors are those of a classic member.
func (cfg *ConsumerConfig) assignors() []Assignor {
	if len(cfg.Assignors) == 0 {
		return []Assignor{RangeAssignor, RoundRobinAssignor}
	}
	return cfg.Assignors
}

// serverAssignor returns the assignor to ask the broker for, nil for its default; false if the consumer is a classic member in any case.
func (cfg *ConsumerConfig) serverAssignor() (name *string, ok bool) {
	switch {
	case cfg.GroupProtocol == GroupProtocolAuto:
		return new(wire.ClassicRange), len(cfg.Assignors) == 0 && cfg.InstanceID == "" && cfg.OnAssigned == nil && cfg.OnRevoked == nil && cfg.OnLost == nil
	case len(cfg.Assignors) > 0:
		name = new(RangeAssignor.Name())
	}
	return name, cfg.GroupProtocol == GroupProtocolConsumer
}

// run is a member until ctx ends: by the consumer protocol for as long as that is possible, and from then on by the classic one.
func (g *consumerGroup) run(ctx context.Context) {
	if assignor, ok := g.c.cfg.serverAssignor(); ok {
		m := newIncrementalMember(g, assignor)
		g.incremental.Store(m)
		why := m.run(ctx)
		if ctx.Err() != nil {
			return
		}
		g.c.c.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "mq consumer: using the classic group protocol", slog.String("group", g.c.cfg.Group), slog.Any("why", why))
		m.leave(ctx, leaveEpoch)
		g.incremental.Store(nil)
	}
	g.runClassic(ctx)
}

// leave tells the group that this member has ended. A static member stays one until its session ends (KIP-345).
func (g *consumerGroup) leave(ctx context.Context) {
	switch m := g.incremental.Load(); {
	case m == nil:
		g.leaveClassic(ctx)
	case g.c.cfg.InstanceID != "":
		m.leave(ctx, pauseEpoch)
	default:
		m.leave(ctx, leaveEpoch)
	}
}

// report has an error of the membership yielded, unless the next attempt may well succeed.
func (g *consumerGroup) report(ctx context.Context, err error) {
	if ctx.Err() == nil && !transport.Temporary(err) {
		g.c.mu.Lock()
		defer g.c.mu.Unlock()
		g.c.reportLocked(err)
	}
}
