package broker

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/zk"
)

// brokerSession is what a broker has for as long as one ZooKeeper session lasts. When the session expires the broker begins
// another one; its partitions outlive it.
type brokerSession struct {
	b      *Broker
	zk     *zk.Client
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	reader *metadataReader
	ctrl   *controllerRunner
	inc    atomic.Int64
	// confirming has the ids of deleted topics whose confirmations are on their way.
	confirming sync.Map
}

// incarnation is the incarnation the broker is registered with, -1 before it is.
func (s *brokerSession) incarnation() int64 { return s.inc.Load() }

// connect begins a session with the ensemble, within zookeeper.connection.timeout.ms if that is set.
func connect(ctx context.Context, c *brokercfg.Config) (*zk.Client, error) {
	cfg := c.Zookeeper
	cfg.SessionTimeout, cfg.OnState, cfg.ReadOnly = c.ZookeeperSessionTimeout, nil, false
	if cfg.Logger == nil {
		cfg.Logger = c.Logger // which names the broker
	} else {
		cfg.Logger = cfg.Logger.With("broker", c.BrokerID)
	}
	bounded, timeout := ctx, c.ZookeeperConnectionTimeout
	if timeout > 0 {
		var cancel context.CancelFunc
		bounded, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	client, err := zk.Connect(bounded, cfg)
	if err == nil {
		if err = c.Znodes.Probe(bounded, client); err != nil {
			_ = client.Close()
		}
	}
	switch {
	case err == nil:
		return client, nil
	case bounded.Err() != nil && ctx.Err() == nil: // not wrapped: a start goes on after a lost connection
		return nil, fmt.Errorf("ensemble %v does not answer within zookeeper.connection.timeout.ms, %v: %v", cfg.Servers, timeout, err)
	}
	return nil, fmt.Errorf("ensemble %v: %w", cfg.Servers, err)
}

// beginSession connects to the ensemble and reads the metadata. The broker is not registered yet.
func (b *Broker) beginSession(ctx context.Context, publish func(*meta.Image, []string)) (*brokerSession, error) {
	c, err := connect(ctx, &b.cfg)
	if err != nil {
		return nil, err
	}
	s := &brokerSession{b: b, zk: c}
	s.inc.Store(-1)
	s.ctx, s.cancel = context.WithCancel(b.ctx)
	id, err := prepareEnsemble(ctx, c, &b.cfg, b.random.id)
	if err == nil {
		b.clusterID.Store(&id)
		err = b.disks.JoinCluster(id)
	}
	if err == nil {
		s.ctrl = newControllerRunner(s.ctx, &s.wg, c, &b.cfg, b.random.source())
		s.ctrl.dialer = b.dialer
		s.reader = newMetadataReader(c, b.cfg.Logger, s.ctrl, publish)
		err = s.reader.watch(ctx)
	}
	if err != nil {
		s.end(false)
		return nil, err
	}
	s.wg.Go(func() { s.reader.run(s.ctx) })
	select {
	case <-s.reader.scanned:
		return s, nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-c.Done():
		err = c.Err()
	}
	s.end(false)
	return nil, fmt.Errorf("reading the cluster's metadata: %w", err)
}

// keepZnodesClosed carries out ZookeeperSetACL for as long as the session lasts. The broker is registered.
func (s *brokerSession) keepZnodesClosed() {
	cfg := &s.b.cfg
	if cfg.Znodes == nil {
		return
	}
	brokers := func() []int32 {
		img, ids := s.b.image.Load(), map[int32]bool{}
		for _, t := range img.Topics {
			for i := range t.Partitions {
				for _, id := range t.Partitions[i].Replicas {
					ids[id] = true
				}
			}
		}
		return slices.AppendSeq(img.BrokerIDs(), maps.Keys(ids))
	}
	s.wg.Go(func() { cfg.Znodes.Keep(s.ctx, s.zk, cfg.BrokerID, brokers, cfg.Logger) })
}

// end ends the session. Unless closeSession is set it is left to expire, as a killed process leaves it.
func (s *brokerSession) end(closeSession bool) {
	if s.ctrl != nil {
		s.ctrl.stop()
	}
	s.cancel()
	if closeSession {
		_ = s.zk.Close()
	} else {
		s.zk.Abandon()
	}
	s.wg.Wait()
}
