package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
	"github.com/vivarium-go/vivarium/zk"
)

// fence bumps the broker's incarnation, so that no leader lets its former registration into an in-sync set, and returns what that
// said and the version the znode has now.
func (s *brokerSession) fence(ctx context.Context) (former layout.Incarnation, version int32, err error) {
	path := layout.IncarnationPath(s.b.cfg.BrokerID)
	for {
		version = -1
		data, st, err := s.zk.Get(ctx, path)
		switch {
		case err == nil:
			version = st.Version
			if former, err = layout.DecodeIncarnation(data); err != nil {
				return former, 0, err
			}
		case !errors.Is(err, zk.ErrNoNode):
			return former, 0, err
		}
		_, err = s.zk.Multi(ctx, zkOps(&s.b.cfg, replica.FenceOps(s.b.cfg.BrokerID, former, version))...)
		if err == nil {
			return former, version + 1, nil
		}
		if ctx.Err() != nil || s.zk.Err() != nil {
			return former, 0, err
		}
		_ = retry.Sleep(ctx, zkRetryPause) // somebody else's write, or ours whose answer was lost: look again
	}
}

// leaveUntrusted takes the broker out of every in-sync set in which its data is not what it was when it joined (R9): the directory is
// another, or the machine went down and the topic relaxes flush, or did then.
func (s *brokerSession) leaveUntrusted(ctx context.Context, found *logdir.Scan) error {
	img := s.b.image.Load()
	for _, name := range img.TopicNames() {
		t := img.Topics[name]
		if t.ID.IsZero() {
			continue
		}
		settings := s.b.cfg.TopicSettings(img, t)
		for i := range t.Partitions {
			p, key := &t.Partitions[i], logdir.Key{Topic: t.ID, Index: int32(i)}
			if !slices.Contains(p.Replicas, s.b.cfg.BrokerID) || p.Version < 0 {
				continue
			}
			d, missing := found.Judge(key)
			if d != nil && !d.Survived() && (!settings.Durable || d.Relaxes(t.ID)) {
				missing = s.b.unclean(d, key, &settings)
			}
			if missing == "" {
				continue
			}
			if err := s.leave(ctx, t, int32(i), missing); err != nil {
				return fmt.Errorf("leaving the in-sync set of %s-%d: %w", name, i, err)
			}
		}
	}
	return s.b.disks.ForgetLostRelaxed()
}

// openReplicas opens the broker's replicas before anybody can elect it, and leaves the in-sync sets of those that cannot be opened:
// it would be elected, and the others would leave them. Alone in one it stays, since the reason may pass, but for topics that relax flush:
// what cannot be opened now may have lost records.
func (s *brokerSession) openReplicas(ctx context.Context) error {
	img := s.b.image.Load()
	s.b.host.noteRelaxed(img, img.TopicNames())
	s.b.host.openAll(img, s.incarnation())
	for _, name := range img.TopicNames() {
		t := img.Topics[name]
		s.b.host.follow(img, name, s)
		if len(s.b.host.ofTopic(name)) < len(t.Partitions) {
			s.b.host.mayHaveStrays(name)
		}
		for i := range t.Partitions {
			state := t.Partitions[i].State
			alone := slices.Equal(state.ISR, []int32{s.b.cfg.BrokerID})
			if slices.Contains(state.Suspect, s.b.cfg.BrokerID) || alone && state.Pending == layout.PendingRecords {
				s.offline(name, int32(i), "as an earlier start has said")
			}
			if !s.b.host.isBroken(logdir.Key{Topic: t.ID, Index: int32(i)}) {
				continue
			}
			const missing = "unknown: the log cannot be opened"
			if len(state.ISR) < 2 && s.b.cfg.TopicSettings(img, t).Durable {
				if alone && len(t.Partitions[i].Replicas) > 1 { // an unclean election takes another replica
					s.offline(name, int32(i), missing)
				}
			} else if err := s.leave(ctx, t, int32(i), missing); err != nil {
				return fmt.Errorf("leaving the in-sync set of %s-%d: %w", name, i, err)
			}
		}
	}
	return nil
}

// offline logs what an operator has to know to decide about a partition that no other broker has in sync.
func (s *brokerSession) offline(topic string, index int32, missing string) {
	s.b.cfg.Logger.Error("a partition is offline: its last in-sync replica is this one, which may have lost records", "topic", topic, "partition", index,
		"missing", missing, "to accept it as it is", electAdvice(topic, index))
}

// unclean says which records a partition's log may have lost that were only in the page cache; empty if it has lost none.
func (b *Broker) unclean(d *logdir.Dir, key logdir.Key, s *brokercfg.TopicSettings) (missing string) {
	log, err := (*partition.Partition)(nil), error(nil)
	if p := b.host.byKey(key); p != nil { // opened by an attempt to start that lost its session
		log = p.log
	} else if log, err = b.host.openLog(d, key, s, nil, nil); err != nil {
		return "unknown: the log cannot be opened"
	} else {
		defer log.Abort()
	}
	if !log.Unclean() {
		return ""
	}
	return fmt.Sprintf("what was written from offset %d on and not synced when the machine went down, or the disk failed or went away", log.LEO())
}

// leave takes the broker out of one in-sync set, or marks it suspect if it is alone there. missing says what its data may lack.
func (s *brokerSession) leave(ctx context.Context, t *meta.Topic, index int32, missing string) error {
	next, err := s.amendState(ctx, t, index, func(state layout.PartitionState) (layout.PartitionState, bool) {
		return replica.Leave(state, s.b.cfg.BrokerID)
	})
	switch {
	case next == nil:
	case slices.Contains(next.Suspect, s.b.cfg.BrokerID):
		s.offline(t.Name, index, missing)
	default:
		s.b.cfg.Logger.Info("this replica copies what it lacks from the others", "topic", t.Name, "partition", index, "isr", next.ISR, "missing", missing)
	}
	return err
}

// register announces the broker. It waits for a former registration to go, unless that is one of leftovers.
func (s *brokerSession) register(ctx context.Context, former layout.Incarnation, version int32) error {
	b := s.b
	reg := layout.Broker{Endpoints: b.endpoints(), Rack: b.cfg.Rack, Timestamp: time.Now().UnixMilli(), Incarnation: layout.NoIncarnation}
	now := layout.Incarnation{Directories: b.disks.Registration(), Abilities: layout.Abilities{Sparse: true, Packs: true, OfflineReplicas: true, Reassignments: true, Envelopes: true, Transactions: true, ConsumerGroups: b.offersConsumerGroups(), FollowerReads: true, Queues: true, Comparisons: true, Failover: b.cfg.FastFailoverEnable}}
	ops := replica.RegisterOps(b.cfg.BrokerID, &reg, now, version)
	path := layout.BrokerPath(b.cfg.BrokerID)
	deadline := s.formerDeadline()
	told := false
	for {
		_, err := s.zk.Multi(ctx, zkOps(&s.b.cfg, append(s.leftovers(ctx, former), ops...))...)
		if err == nil {
			break
		}
		if ctx.Err() != nil || s.zk.Err() != nil {
			return err
		}
		data, st, gerr := s.zk.Get(ctx, path)
		switch {
		case gerr == nil && st.EphemeralOwner == s.zk.SessionID():
		case gerr == nil && time.Now().After(deadline):
			other, _ := layout.DecodeBroker(data)
			return registeredError(b.cfg.BrokerID, other.Endpoints)
		case gerr == nil || errors.Is(gerr, zk.ErrNoNode):
			if gerr == nil && !told {
				told = true
				other, _ := layout.DecodeBroker(data)
				b.cfg.Logger.Info("waiting for the session of this broker's former process to end", "registered at", other.Endpoints)
			}
			if errors.Is(err, zk.ErrBadVersion) && s.overtaken(ctx, version) {
				return fmt.Errorf("another broker is starting as broker %d: %w", b.cfg.BrokerID, err)
			}
			_ = retry.Sleep(ctx, zkRetryPause)
			continue
		default:
			return gerr
		}
		break
	}
	s.inc.Store(reg.Incarnation)
	return nil
}

// overtaken reports whether another process has raised the broker's incarnation. A version in the multi that registers is also out of date when other
// brokers have just replaced the former process as the controller.
func (s *brokerSession) overtaken(ctx context.Context, version int32) bool {
	_, st, err := s.zk.Get(ctx, layout.IncarnationPath(s.b.cfg.BrokerID))
	return err == nil && st.Version != version
}

// join registers the broker: the first time only after its replicas have left where they are not to be trusted.
func (s *brokerSession) join(ctx context.Context, first bool) error {
	if first {
		if err := s.checkPlace(ctx); err != nil {
			return fmt.Errorf("registering: %w", err)
		}
	}
	former, version, err := s.fence(ctx)
	if err == nil && first {
		err = s.leaveUntrusted(ctx, s.b.disks.Scan(former.Directories, int64(version)+1))
		if err == nil {
			err = s.openReplicas(ctx)
			s.b.logRecovered()
		}
		if err == nil {
			err = s.b.disks.Each((*logdir.Dir).NoteBoot)
		}
		if err == nil && s.b.disks.Several() { // no directory may go on naming a replica that now lives in another
			err = s.b.disks.Each(s.b.host.saveWatermarksOf)
		}
	}
	if err == nil {
		// What it led when it was registered before may be another's by now, or a deleted topic's: clients come as soon as it is registered.
		s.b.host.register(layout.NoIncarnation)
		err = s.register(ctx, former, version)
	}
	if err != nil {
		return fmt.Errorf("registering: %w", err)
	}
	s.b.host.register(s.incarnation())
	if first {
		s.b.host.resumeMoves()
	}
	s.b.registered()
	s.keepZnodesClosed()
	s.ctrl.start(time.Now().UnixMilli())
	return nil
}
