package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/zk"
)

// A broker's registration ends with its ZooKeeper session, so the broker must register in every session before it
// starts that session's work.
//  1. firstSession begins a session, starts serving, and registers (join).
//  2. keepAlive waits for the session to end.
//  3. rejoin begins a new session and registers again. Steps 2 and 3 repeat until the broker stops.

// firstSession connects to the ensemble and registers. If the session or the connection is lost meanwhile, as happens
// on a machine that is busy starting, it tries again until ctx ends. zookeeper.connection.timeout.ms ends the start
// only if the ensemble has never responded. A node has already reached its own server, so the timeout never ends its
// start.
func (b *Broker) firstSession(ctx context.Context) (*zksession.Session, error) {
	var streak retry.Lasting
	for reached := slices.Contains(b.cfg.Zookeeper.Servers, brokercfg.OwnServer); ; reached = true {
		session, err := b.view.Begin(ctx)
		if err == nil {
			if b.server == nil {
				if err = b.listeners.ShareSaltSecret(ctx, session.ZK, b.view.ClusterID()); err == nil {
					b.serve() // only now is there metadata to serve
				}
			}
			if err == nil {
				err = b.join(ctx, session, true)
			}
			if err == nil {
				return session, nil
			}
			b.view.End(true)
		}
		retriable := lostEnsemble(err) || (reached && errors.Is(err, zksession.ErrConnectTimeout))
		if !retriable || ctx.Err() != nil {
			return nil, err
		}
		b.cfg.Logger.Info("starting again", "err", err)
		if lasted, report := streak.Failed(time.Now()); report {
			b.cfg.Logger.Warn("the start keeps losing its ZooKeeper session", "for", lasted, "err", err,
				"cure", "check that a majority of the servers runs; on a slow machine raise ZookeeperSessionTimeout")
		}
		_ = retry.Sleep(ctx, zksession.RetryPause)
	}
}

// lostEnsemble reports whether err says that a call lost its connection, its session or the quorum.
func lostEnsemble(err error) bool {
	return slices.ContainsFunc([]error{
		zk.ErrConnectionLoss, zk.ErrSessionExpired, zk.ErrSessionMoved, zk.ErrOperationTimeout, zk.ErrRequestTimeout,
	}, func(target error) bool { return errors.Is(err, target) })
}

// keepAlive begins a new session whenever one expires, until the broker ends.
func (b *Broker) keepAlive(session *zksession.Session) {
	for {
		select {
		case <-b.ctx.Done():
			return
		case <-session.ZK.Done():
		}
		if b.ctx.Err() != nil {
			return
		}
		b.events.sessionsExpired.Add(1)
		b.cfg.Logger.Warn("the ZooKeeper session has ended", "err", session.ZK.Err(),
			"cure", "the broker rejoins by itself; if this repeats on a slow machine or network, raise ZookeeperSessionTimeout")
		b.view.End(false)
		next := b.rejoin()
		if next == nil {
			return
		}
		session = next
	}
}

// rejoin begins a new session and registers, retrying until that works. It returns nil if the broker ends first.
func (b *Broker) rejoin() *zksession.Session {
	for b.ctx.Err() == nil {
		ctx, cancel := context.WithTimeout(b.ctx, zksession.CallTimeout)
		session, err := b.view.Begin(ctx)
		if err == nil {
			if err = b.join(ctx, session, false); err == nil {
				cancel()
				return session
			}
			b.view.End(false)
		}
		cancel()
		if b.ctx.Err() == nil {
			b.cfg.Logger.Warn("rejoining failed", "err", err,
				"cure", "check that a majority of the ZooKeeper servers runs, and that this broker reaches them")
			_ = retry.Sleep(b.ctx, 5*zksession.RetryPause)
		}
	}
	return nil
}

// join registers the broker in a session. Before the first registration, replicas that cannot be trusted leave their
// ISRs.
func (b *Broker) join(ctx context.Context, s *zksession.Session, first bool) error {
	if err := b.register(ctx, s, first); err != nil {
		return fmt.Errorf("registering: %w", err)
	}
	b.replicas.Register(s.Incarnation())
	if first {
		// What an operator's repair has allowed holds for one start only.
		if err := b.dirs.Each((*logdir.Dir).EndConsent); err != nil {
			return err
		}
		b.replicas.ResumeMoves()
	}
	b.onRegistered()
	if first {
		s.AwaitRegistrations(ctx)
		b.clockWatch.AwaitComparison(ctx) // with the brokers that start at the same time
	}
	s.Start()
	return nil
}

// register fences the broker's former registration, and creates the new one. In the first session it opens the replicas
// in between.
func (b *Broker) register(ctx context.Context, s *zksession.Session, first bool) error {
	endpoints := b.listeners.Endpoints()
	lock := b.dirs.Lock()
	if first {
		if err := s.CheckCluster(ctx, &zksession.Registration{Endpoints: endpoints, Lock: lock}, b.dirs.Among); err != nil {
			return err
		}
	}

	lastStart, err := s.ZK.Exists(ctx, zklayout.IncarnationPath(b.cfg.BrokerID))
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		return err
	}
	former, version, err := s.Fence(ctx)
	if err != nil {
		return err
	}

	// The replicas date their appends, so the broker first finds out whether its clock is slow.
	if first {
		b.clockWatch.AwaitComparison(ctx)
	}
	if err := b.clockWatch.Join(ctx, s.ZK, lastStart.Mtime); err != nil {
		return err
	}

	if first {
		if err := b.recoverTopics(ctx, s); err != nil {
			return err
		}
		if err := b.replicas.Recover(ctx, s, former.Directories, int64(version)+1); err != nil {
			return err
		}
	}

	// Clients come as soon as the broker is registered, so the replicas first forget the former incarnation, in which
	// they led: their partitions may have other leaders by now, or be deleted.
	b.replicas.Register(zklayout.NoIncarnation)
	return s.Register(ctx, zksession.Registration{
		Endpoints: endpoints, Lock: lock, Version: version, FormerDead: b.dirs.SurvivedAmong(former.Directories),
		Incarnation: zklayout.Incarnation{Directories: b.dirs.Registration(), Features: zklayout.Features{
			Sparse: true, Thinning: true, Packs: true, OfflineReplicas: true, Reassignments: true, Envelopes: true, Transactions: true,
			Resignations: true, FollowerReads: true, Queues: true, ReceiverConfigs: true, Comparisons: true, Repairs: true,
			Management: true, Passes: true, Removals: true, LargeQueues: true, PrivateTopics: true, GatewayQueues: true,
			OffsetTopicIDs: true,
			ConsumerGroups: b.offersConsumerGroups(), Failover: b.cfg.FastFailoverEnable,
			StagedDelays: true, KeyBacklogs: true, LongJobs: true, Backups: true, ACLJournals: true,
		}},
	})
}

// offersConsumerGroups reports whether the consumer protocol is enabled here. The cluster offers it while every live
// broker does.
func (b *Broker) offersConsumerGroups() bool {
	return strings.Contains(strings.ToLower(b.cfg.GroupRebalanceProtocols), "consumer")
}
