package broker

import (
	"context"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/zk"
)

// leftovers returns the operations that remove the ephemeral znodes of the broker's former process, so that the cluster need not wait for its session to
// end. There are none unless that process is known to be dead: it ran since this machine was started, and this one holds its directory's lock and its
// addresses. They belong into the multi that registers, whose version of the incarnation proves that no third process has registered since.
func (s *brokerSession) leftovers(ctx context.Context, former layout.Incarnation) []layout.Op {
	if !s.b.disks.SurvivedAmong(former.Directories) {
		return nil
	}
	path := layout.BrokerPath(s.b.cfg.BrokerID)
	found, err := s.zk.MultiRead(ctx, zk.GetOp(path), zk.GetOp(layout.ControllerPath))
	if err != nil || found[0].Err != nil {
		return nil
	}
	if reg, err := layout.DecodeBroker(found[0].Data); err != nil || !slices.Equal(reg.Endpoints, s.b.endpoints()) {
		return nil
	}
	ops := []layout.Op{layout.Delete(path, layout.AnyVersion)}
	if c, err := layout.DecodeController(found[1].Data); err == nil && found[1].Stat.EphemeralOwner == found[0].Stat.EphemeralOwner {
		ops = append(ops, layout.Check(layout.ControllerEpochPath, c.EpochVersion), layout.Delete(layout.ControllerPath, layout.AnyVersion))
	}
	return ops
}
