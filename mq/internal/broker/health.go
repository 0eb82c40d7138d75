package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/zk"
)

// ErrNotServing is mq.ErrNotServing.
var ErrNotServing = errors.New("mq: not serving in full")

// Health is nil while the broker serves in full.
func (b *Broker) Health() error { return b.check(false) }

// HealthDetails returns what an operator should mend although the broker may serve in full.
func (b *Broker) HealthDetails() (details []string) {
	if open := b.openZnodes(); open != "" {
		details = append(details, fmt.Sprintf("broker %d: %s", b.cfg.BrokerID, open))
	}
	return details
}

// openZnodes describes the risk if the broker has an authorizer that other clients of the ensemble can get around.
func (b *Broker) openZnodes() string {
	why := b.cfg.Znodes.WhyOpen()
	if b.cfg.SkipsACLs {
		why = "the node's server has SkipACL"
	}
	if b.cfg.Authorizer == nil || why == "" {
		return ""
	}
	return "the znodes with ACLs and users are open, so any client of ZooKeeper can grant itself any topic: " + why
}

// Ready waits until the broker is healthy and has caught up.
func (b *Broker) Ready(ctx context.Context) error {
	return awaitServing(ctx, func() error { return b.check(true) })
}

// awaitServing repeats a check while it returns an ErrNotServing. It checks once even if ctx has ended.
func awaitServing(ctx context.Context, check func() error) error {
	for {
		err := check()
		if !errors.Is(err, ErrNotServing) {
			return err
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%w (%w)", err, ctx.Err())
		}
		_ = retry.Sleep(ctx, zkRetryPause)
	}
}

// check says what is wrong with the broker. With inSync a replica that is behind counts too.
func (b *Broker) check(inSync bool) error {
	if b.ctx.Err() != nil {
		return kerr.ErrClosed
	}
	img, session := b.image.Load(), b.session.Load()
	self, why := img.Brokers[b.cfg.BrokerID], ""
	switch {
	case b.stopping.Load():
		why = "it is shutting down"
	case session == nil || session.zk.State() != zk.StateConnected:
		why = "it has no connection to the ensemble"
	case self == nil || self.Owner != session.zk.SessionID():
		why = "it is not registered"
	case b.disks.Fault() != "":
		why = b.disks.Fault()
	case inSync && img.Brokers[img.Controller] == nil:
		why = "the cluster has no controller"
	default:
		if why = b.host.faults(img, inSync); why == "" {
			return nil
		}
	}
	return fmt.Errorf("%w: broker %d: %s", ErrNotServing, b.cfg.BrokerID, why)
}

// faults names the first replica that has one, and counts the others.
func (h *localReplicas) faults(img *meta.Image, inSync bool) (first string) {
	n := 0
	for _, name := range img.TopicNames() {
		t := img.Topics[name]
		for i := range int32(len(t.Partitions)) {
			if why := h.faultOf(img, t, i, inSync); why != "" {
				if n++; n == 1 {
					first = fmt.Sprintf("its replica of %s-%d %s", name, i, why)
				}
			}
		}
	}
	if n > 1 {
		first += fmt.Sprintf(" (the first of %d)", n)
	}
	return first
}

func (h *localReplicas) faultOf(img *meta.Image, t *meta.Topic, index int32, inSync bool) string {
	mp, key := &t.Partitions[index], logdir.Key{Topic: t.ID, Index: index}
	if !slices.Contains(mp.Replicas, h.self) || img.Deleting[t.Name] {
		return ""
	}
	switch p := h.byKey(key); {
	case p == nil && h.isBroken(key), p != nil && p.lost():
		return "is offline"
	case p != nil && p.disk.Load().Refuses(p.topic):
		return "is on a full disk"
	case !inSync || mp.Version < 0 || slices.Contains(t.Adding[index], h.self):
	case img.Leader(mp) >= 0 && !slices.Contains(mp.State.ISR, h.self):
		return "is not in sync"
	case img.Leader(mp) < 0 && slices.Contains(mp.State.ISR, h.self):
		return "has no leader"
	case img.Leader(mp) >= 0 && p != nil && !p.verified():
		return "has not been compared with the others since the start"
	}
	return ""
}
