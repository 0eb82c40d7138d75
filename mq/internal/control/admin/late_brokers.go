package admin

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// A standalone broker does not know how many brokers will follow it. So a topic without a replication factor gets as
// many replicas as there are live brokers, and the controller adds the rest while three brokers run. It adds none for
// two: a partition with two replicas needs whichever broker has stopped last. Nodes add replicas in package node, and
// an mq.Cluster starts its brokers together.
//
// The topic's znode says where its factor came from:
//
//	zklayout.FactorOrigin   an ordinary topic   an internal topic
//	FactorDefault           gets replicas       (not written)
//	FactorChosen            stays               stays
//	FactorUnknown           stays               gets replicas
//
// Internal topics need no mark, so those of earlier releases get their replicas too. A reassignment to fewer replicas
// makes the factor a chosen one, unless it is part of a drain.
//
// The znode also keeps the factor from before the first added replica, or a higher one that a client has assigned
// since. Client.DrainBroker may return to that factor if too few brokers remain for the added replicas.

// lateBrokerPause lets brokers that start together get their replicas in one reassignment. It also bounds how often
// the topics are scanned.
const lateBrokerPause = time.Second

// factorOrigin returns the mark for a new topic.
func (a *Admin) factorOrigin(t backend.NewTopic) zklayout.FactorOrigin {
	if !a.cfg.Owner.IsStandalone() {
		return zklayout.FactorUnknown
	}
	chosen := t.Assignment != nil || t.Replicas != brokerDefault || a.cfg.ConfiguredFactor(t.Name) > 0

	if topicname.Internal(t.Name) {
		if chosen {
			return zklayout.FactorChosen
		}
		return zklayout.FactorUnknown
	}
	if chosen {
		return zklayout.FactorUnknown
	}
	return zklayout.FactorDefault
}

// KeepAddingReplicas gives topics the replicas that they lack because brokers had not started, whenever this broker is
// the controller. It returns when ctx ends.
func (a *Admin) KeepAddingReplicas(ctx context.Context) {
	var scanned *metadata.Image
	var streak retry.Lasting
	isNews := func(img *metadata.Image) bool {
		return img != scanned && img.Controller == a.cfg.BrokerID && len(img.Brokers) >= brokercfg.DefaultReplicas
	}

	for a.view.Await(ctx, isNews) == nil && retry.Sleep(ctx, lateBrokerPause) == nil {
		scanned = a.Image()
		if scanned.Controller != a.cfg.BrokerID {
			continue
		}
		out := a.beginMoves(ctx, planLateReplicas(a.cfg, scanned))
		if out.Code == kerr.None {
			streak = retry.Lasting{}
			continue
		}

		scanned = nil // try again, even if nothing changes
		if lasted, report := streak.Failed(time.Now()); report && out.Code != kerr.NotController {
			a.cfg.Logger.Warn("topics with too few replicas cannot be given more", "for", lasted, "code", out.Code, "err", out.Text,
				"cure", "check that the brokers can write to ZooKeeper, or add the replicas with vivarium reassign-partitions")
		}
	}
}

// beginMoves requests all moves at once, so that the controller writes those of a topic together. It returns a failure,
// if there is one.
func (a *Admin) beginMoves(ctx context.Context, moves []placement.Partition) backend.Outcome {
	if len(moves) > 0 {
		a.cfg.Logger.Info("copying partitions to brokers that have started since their creation", "partitions", len(moves))
	}
	outcomes := make([]backend.Outcome, len(moves))
	var wg sync.WaitGroup
	for i, m := range moves {
		move := controller.Move{Topic: m.Topic, Partition: m.Index, Replicas: m.Replicas, Grows: true}
		wg.Go(func() { outcomes[i] = a.beginMove(ctx, move) })
	}
	wg.Wait()

	for _, out := range outcomes {
		if out.Code != kerr.None {
			return out
		}
	}
	return backend.Outcome{}
}

func takesLateReplicas(cfg *brokercfg.Config, t *metadata.Topic) bool {
	if cfg.ConfiguredFactor(t.Name) > 0 {
		return false
	}
	return t.FactorOrigin == zklayout.FactorDefault || (t.FactorOrigin == zklayout.FactorUnknown && topicname.Internal(t.Name))
}

// planLateReplicas returns the reassignments that can begin now.
func planLateReplicas(cfg *brokercfg.Config, img *metadata.Image) []placement.Partition {
	live := slices.DeleteFunc(undrained(img), img.Suspected)
	if len(live) < brokercfg.DefaultReplicas {
		return nil
	}
	moves, _ := img.PlanGrowth(img.TopicNames(), live, func(t *metadata.Topic, _ int32) int {
		if takesLateReplicas(cfg, t) && !img.Deleting[t.Name] {
			return brokercfg.DefaultReplicas
		}
		return 0
	})
	return moves
}
