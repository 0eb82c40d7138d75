package exchange

import (
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// znodeStore writes the gateways' znodes. Its writes take no context: each continues until it has an outcome or the
// session ends, even if the client that has asked for it disconnects.
type znodeStore struct {
	*session
	*gateway.Znodes
}

// create creates a znode unless it exists.
func (s *znodeStore) create(dir, name string, z topology.Znode, mode zk.CreateMode) error {
	_, err := s.Do(s.ctx, s.createOp(dir, name, z, mode))
	return gateway.Ignore(err, zk.ErrNodeExists)
}

func (s *znodeStore) createOp(dir, name string, z topology.Znode, mode zk.CreateMode) zk.Op {
	return zk.CreateOp(s.Path(dir, name), z.Encode(), mode, s.ACL()...)
}

// update replaces the data of a znode. The caller holds the lock of a queue or an exchange.
func (s *znodeStore) update(dir, name string, z topology.Znode) error {
	_, err := s.Do(s.ctx, zk.SetOp(s.Path(dir, name), z.Encode(), zk.AnyVersion))
	return err
}

// remove deletes a znode if it exists.
func (s *znodeStore) remove(dir, name string) error {
	_, err := s.Do(s.ctx, zk.DeleteOp(s.Path(dir, name), zk.AnyVersion))
	return gateway.Ignore(err, zk.ErrNoNode)
}

// setState writes a shared queue's znode, whose lock the caller holds.
func (s *znodeStore) setState(def topology.Queue, state topology.State) error {
	_, err := s.Do(s.ctx, s.stateOp(def, state))
	return err
}

// stateOp returns the write of setState.
func (s *znodeStore) stateOp(def topology.Queue, state topology.State) zk.Op {
	def.State = state
	z := topology.Znode{Queue: &def}
	return zk.SetOp(s.Path(topology.QueuesDir, topology.Key(def.VirtualHost, def.Name)), z.Encode(), zk.AnyVersion)
}

// writeEach makes some writes one by one, and skips those whose znodes are gone.
func (s *znodeStore) writeEach(writes []zk.Op) error {
	for _, op := range writes {
		if _, err := s.Do(s.ctx, op); gateway.Ignore(err, zk.ErrNoNode) != nil {
			return err
		}
	}
	return nil
}

// removeQueueWhile makes one attempt to delete the znode of an exclusive queue, provided that another znode exists.
func (s *znodeStore) removeQueueWhile(path string, q *queue) error {
	_, err := s.Client.Multi(s.ctx,
		zk.CheckOp(path, zk.AnyVersion), zk.DeleteOp(s.Path(topology.QueuesDir, q.znode()), zk.AnyVersion))
	return gateway.Ignore(err, zk.ErrNoNode)
}
