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
// many replicas as there are live brokers, and the controller adds the rest when more brokers have started. Nodes add
// replicas in package node, and an mq.Cluster starts its brokers together.
//
// The topic's znode says where its factor came from:
//
//	zklayout.FactorOrigin   an ordinary topic   an internal topic
//	FactorDefault           gets replicas       (not written)
//	FactorChosen            stays               stays
//	FactorUnknown           stays               gets replicas
//
// Internal topics need no mark, so those of earlier releases get their replicas too. A reassignment to fewer replicas
// makes the factor a chosen one, and so does Client.DrainBroker for a broker that runs.
//
// The znode also keeps the factor from before the first added replica, or a higher one that a client has assigned
// since. Client.DrainBroker may return to that factor if too few brokers remain for the added replicas.

const (
	// lateBrokerPause lets brokers that start together get their replicas in one reassignment. It also bounds how often
	// the topics are scanned.
	lateBrokerPause = time.Second
	// copiesMax is how many partitions are copied to late brokers at a time.
	copiesMax = 128
)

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
		return img != scanned && img.Controller == a.cfg.BrokerID && len(img.Brokers) > 1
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
func (a *Admin) beginMoves(ctx context.Context, moves []controller.Move) backend.Outcome {
	if len(moves) > 0 {
		a.cfg.Logger.Info("copying partitions to brokers that have started since their creation", "partitions", len(moves))
	}
	outcomes := make([]backend.Outcome, len(moves))
	var wg sync.WaitGroup
	for i, m := range moves {
		wg.Go(func() { outcomes[i] = a.beginMove(ctx, m) })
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

// planLateReplicas returns the reassignments that can begin now. It leaves a partition alone while one of its replicas
// is out of sync, since the reassignment could not finish without that replica.
func planLateReplicas(cfg *brokercfg.Config, img *metadata.Image) (moves []controller.Move) {
	live := slices.DeleteFunc(img.BrokerIDs(), img.Suspected)
	racks := map[int32]string{}
	for _, id := range live {
		racks[id] = img.Brokers[id].Rack
	}
	wanted := min(brokercfg.DefaultReplicas, len(live))

	load := map[int32]int{} // replicas by broker
	copying := 0
	for _, name := range img.TopicNames() {
		t := img.Topics.Get(name)
		takes := takesLateReplicas(cfg, t) && !img.Deleting[name]
		for i := range int32(len(t.Partitions)) {
			p := &t.Partitions[i]
			for _, id := range p.Replicas {
				load[id]++
			}
			moving := len(t.Adding[i])+len(t.Removing[i]) > 0
			inSync := img.Leader(p) >= 0 && len(p.State.ISR) == len(p.Replicas)
			if takes && moving {
				copying++
			} else if takes && inSync && len(p.Replicas) < wanted {
				tp := controller.TopicPartition{Topic: name, Partition: i}
				moves = append(moves, controller.Move{TopicPartition: tp, Replicas: slices.Clone(p.Replicas), Grows: true})
			}
		}
	}

	moves = moves[:min(len(moves), max(copiesMax-copying, 0))]
	for i := range moves {
		m := &moves[i]
		for len(m.Replicas) < wanted {
			id, _ := placement.LeastLoaded(live, m.Replicas, racks, load) // there is one, since wanted <= len(live)
			m.Replicas = append(m.Replicas, id)
			load[id]++
		}
	}
	return moves
}
