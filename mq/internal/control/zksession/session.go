package zksession

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/spawn"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/zk"
)

// Session holds the parts of a broker that last for one ZooKeeper session. When the session expires, the broker begins
// another one; its replicas outlive the session.
type Session struct {
	// ZK is the session's client.
	ZK *zk.Client
	// Controller is the broker's controller core.
	Controller *Controller

	view        *View
	cfg         *brokercfg.Config
	ctx         context.Context
	cancel      context.CancelFunc
	wg          spawn.Group
	reader      *metadataReader
	incarnation atomic.Int64
	// confirming has the ids of deleted topics whose confirmations are being written.
	confirming struct {
		sync.Mutex
		topics map[zklayout.ID]bool
	}
}

// Context ends with the session.
func (s *Session) Context() context.Context { return s.ctx }

// Incarnation returns the incarnation that the broker is registered with, or -1 before it is registered. An incarnation
// is a number that tells one registration of a broker from the next.
func (s *Session) Incarnation() int64 { return s.incarnation.Load() }

// Reread makes the metadata reader read a znode again and publish a new image.
func (s *Session) Reread(path string) { s.reader.invalidate(path) }

// Write executes a multi whose first operation stores data in the znode at path. To save a transfer, the metadata
// reader reuses large data if the znode still has this write's mzxid. So the caller must not change data afterwards.
func (s *Session) Write(ctx context.Context, path string, data []byte, ops ...zk.Op) ([]zk.OpResult, error) {
	w := &ownWrite{path: path, data: data, done: make(chan struct{})}
	defer close(w.done)
	if len(data) >= ownWriteBytesMin {
		s.reader.lastOwnWrite.Store(w)
	}
	results, err := s.ZK.Multi(ctx, ops...)
	if err != nil {
		return results, err
	}
	w.mzxid = results[0].Stat.Mzxid
	return results, nil
}

// Start begins the duties of a registered broker: it enforces the ACLs of the cluster's znodes, and stands for
// controller.
func (s *Session) Start() {
	s.enforceZnodeACLs()
	s.Controller.start(s.cfg.Clock.Now())
}

// enforceZnodeACLs enforces ZookeeperSetACL for as long as the session lasts. The broker is registered.
func (s *Session) enforceZnodeACLs() {
	cfg := s.cfg
	if cfg.Znodes == nil {
		return
	}
	// These brokers must have the login before the znodes are closed: the live ones, and those that hold replicas.
	brokers := func() []int32 {
		img := s.view.Image()
		ids := map[int32]bool{}
		for _, t := range img.Topics.All() {
			for i := range t.Partitions {
				for _, id := range t.Partitions[i].Replicas {
					ids[id] = true
				}
			}
		}
		return slices.AppendSeq(img.BrokerIDs(), maps.Keys(ids))
	}
	s.wg.Go(func() { cfg.Znodes.Keep(s.ctx, s.ZK, cfg.BrokerID, brokers, cfg.Logger) })
}

// end ends the session. Unless closeSession is set, the session is left to expire, as that of a killed process is.
func (s *Session) end(closeSession bool) {
	if s.Controller != nil {
		s.Controller.Stop()
	}
	s.cancel()
	if closeSession {
		_ = s.ZK.Close()
	} else {
		s.ZK.Abandon()
	}
	s.wg.Close()
}

// AmendState changes a partition's state by conditional write. It returns the state that it wrote, or nil if nothing
// had to change or the topic is gone.
func (s *Session) AmendState(ctx context.Context, t *metadata.Topic, index int32, amend Amendment) (*zklayout.PartitionState, error) {
	for {
		data, st, err := s.ZK.Get(ctx, zklayout.StatePath(t.Name, index))
		if errors.Is(err, zk.ErrNoNode) {
			return nil, nil
		}
		if err != nil {
			return nil, err
		}
		state, err := zklayout.DecodeState(data)
		if err != nil {
			return nil, err
		}
		next, changed := amend(state)
		if !changed {
			return nil, nil
		}
		_, err = s.ZK.Multi(ctx, Ops(s.cfg, replicastate.StateOps(t.Name, t.ID, index, next, st.Version, nil))...)
		if err == nil {
			return &next, nil
		}
		if ctx.Err() != nil || s.ZK.Err() != nil {
			return nil, err
		}
		if s.view.Image().TopicByID(t.ID) == nil {
			return nil, nil
		}
		_ = retry.Sleep(ctx, RetryPause) // then read again, since another write may have come first
	}
}

// Amendment returns a partition's next state, and whether it differs from the current one.
type Amendment func(zklayout.PartitionState) (zklayout.PartitionState, bool)

// ReadTopic reads a topic's assignment after a sync. If the topic does not exist, the result has a zero id.
func (s *Session) ReadTopic(name string) (zklayout.Topic, error) {
	ctx, cancel := context.WithTimeout(s.ctx, readTopicWait)
	defer cancel()
	if err := s.ZK.Sync(ctx, "/"); err != nil {
		return zklayout.Topic{}, err
	}
	data, _, err := s.ZK.Get(ctx, zklayout.TopicPath(name))
	switch {
	case errors.Is(err, zk.ErrNoNode):
		return zklayout.Topic{}, nil
	case err != nil:
		return zklayout.Topic{}, err
	}
	return zklayout.DecodeTopic(data)
}

// readTopicWait bounds ReadTopic, which the replicas' loop waits for.
const readTopicWait = time.Second

// ConfirmingDeletion reports whether the confirmation of a topic's deletion is being written.
func (s *Session) ConfirmingDeletion(topic zklayout.ID) bool {
	s.confirming.Lock()
	defer s.confirming.Unlock()
	return s.confirming.topics[topic]
}

func (s *Session) beginConfirming(topic zklayout.ID) {
	s.confirming.Lock()
	defer s.confirming.Unlock()
	if s.confirming.topics == nil {
		s.confirming.topics = map[zklayout.ID]bool{}
	}
	s.confirming.topics[topic] = true
}

func (s *Session) endConfirming(topic zklayout.ID) {
	s.confirming.Lock()
	defer s.confirming.Unlock()
	delete(s.confirming.topics, topic)
}

// ConfirmDeletion tells the controller in the background that this broker's data of a deleted topic is durably gone. It
// calls failed if that cannot be written.
func (s *Session) ConfirmDeletion(topic zklayout.ID, failed func()) {
	s.beginConfirming(topic)
	op := CreateOp(s.cfg, zklayout.TombstoneConfirmPath(topic, s.cfg.BrokerID), nil, zk.Persistent)
	s.ZK.Go(s.ctx, op, func(r zk.OpResult) {
		s.endConfirming(topic)
		if r.Err != nil && !errors.Is(r.Err, zk.ErrNodeExists) && !errors.Is(r.Err, zk.ErrNoNode) { // already confirmed, or no longer awaited, is no failure
			failed()
		}
	})
}
