package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// ErrNotServing is mq.ErrNotServing.
var ErrNotServing = errors.New("mq: not serving in full")

// Health is nil while the broker serves in full. It also starts a test of idle disks, whose result later calls report.
func (b *Broker) Health() error {
	for _, d := range b.dirs.All() {
		d.TestSoon()
	}
	return b.checkServing(false)
}

// HealthDetails returns what an operator should mend although the broker may serve in full.
func (b *Broker) HealthDetails() (details []string) {
	if open := b.openZnodesWarning(); open != "" {
		details = append(details, fmt.Sprintf("broker %d: %s", b.cfg.BrokerID, open))
	}
	if ahead := b.ClockOffset(); ahead != 0 {
		details = append(details, fmt.Sprintf("broker %d: %s", b.cfg.BrokerID, describeClock(ahead)))
	}
	if forgotten := b.replicas.DescribeForgotten(b.replicas.Forgotten()); forgotten != "" {
		details = append(details, fmt.Sprintf("broker %d: %s", b.cfg.BrokerID, forgotten))
	}

	limits, _ := b.queues.DescribeLimits()
	for _, limit := range limits {
		details = append(details, fmt.Sprintf("broker %d: %s", b.cfg.BrokerID, limit))
	}
	return details
}

// QueuesAtLimit returns how many queues a limit of this broker holds up.
func (b *Broker) QueuesAtLimit() int {
	_, queues := b.queues.DescribeLimits()
	return queues
}

// openZnodesWarning describes the risk if the broker has an authorizer that other clients of the ensemble can get
// around.
func (b *Broker) openZnodesWarning() string {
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
	return AwaitServing(ctx, b.cfg.Logger, b.CaughtUp)
}

// CaughtUp is nil while the broker is healthy, its replicas are in sync and the cluster has a controller.
func (b *Broker) CaughtUp() error { return b.checkServing(true) }

// AwaitServing repeats a check while it returns an ErrNotServing. It checks once even if ctx has ended.
func AwaitServing(ctx context.Context, log *slog.Logger, check func() error) error {
	var streak retry.Lasting
	for {
		err := check()
		if !errors.Is(err, ErrNotServing) {
			return err
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%w (%w)", err, ctx.Err())
		}
		if lasted, report := streak.Failed(time.Now()); report {
			log.Warn("Ready waits", "for", lasted, "err", err, "cure", "start all brokers of the cluster, and let them catch up")
		}
		_ = retry.Sleep(ctx, zksession.RetryPause)
	}
}

// checkServing returns what is wrong with the broker. With inSync, a replica that lags counts too.
func (b *Broker) checkServing(inSync bool) error {
	if b.ctx.Err() != nil {
		return kerr.ErrClosed
	}
	img := b.view.Image()
	session := b.view.Session()
	self, why := img.Brokers[b.cfg.BrokerID], b.replicas.Sickness()
	switch {
	case b.stopping.Load():
		why = "it is shutting down"
	case why != "":
	case session == nil || session.ZK.State() != zk.StateConnected:
		why = "it has no connection to the ensemble"
	case self == nil || self.Owner != session.ZK.SessionID():
		why = "it is not registered"
	case b.dirs.Fault() != "":
		why = b.dirs.Fault()
	case inSync && img.Brokers[img.Controller] == nil:
		why = "the cluster has no controller"
	default:
		if why = cmp.Or(b.replicas.Faults(img, inSync), b.forgottenFault()); why == "" {
			return nil
		}
	}
	return fmt.Errorf("%w: broker %d: %s", ErrNotServing, b.cfg.BrokerID, why)
}

// ClockOffset is mq.BrokerStats.ClockOffset.
func (b *Broker) ClockOffset() time.Duration {
	own, _ := b.cfg.Clock.Offsets()
	return own
}

// describeClock puts a ClockOffset other than 0 into words.
func describeClock(ahead time.Duration) string {
	side := "ahead of"
	if ahead < 0 {
		side = "behind"
	}
	return fmt.Sprintf("its clock is %v %s most brokers', whose time it uses instead", ahead.Abs(), side)
}
