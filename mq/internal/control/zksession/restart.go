package zksession

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/zk"
)

// A program that runs both the ZooKeeper servers and the brokers calls these functions before it restarts its brokers.

// RestoredChroot returns the chroot that a restore has recorded in an ensemble, or "". It ignores the record if there
// is a cluster at the root, since any client could otherwise redirect that cluster's brokers. The client z must have no
// chroot.
func RestoredChroot(ctx context.Context, z *zk.Client) (string, error) {
	found, err := z.MultiRead(ctx, zk.GetOp(zklayout.ChrootPath), zk.GetOp(zklayout.IncarnationsPath))
	if err != nil || found[0].Err != nil || !errors.Is(found[1].Err, zk.ErrNoNode) {
		return "", err
	}
	return string(found[0].Data), nil
}

// DropRegistration deletes a broker's registration below chroot, if dead returns true for it. If the same session holds
// /controller, it deletes that too. It reports no error: the new broker then just waits for the session to expire.
func DropRegistration(ctx context.Context, z *zk.Client, chroot string, id int32, dead func(zk.Stat) bool) {
	own := chroot + zklayout.BrokerPath(id)
	controller := chroot + zklayout.ControllerPath
	found, err := z.MultiRead(ctx, zk.GetOp(own), zk.GetOp(controller))
	if err != nil || found[0].Err != nil || !dead(found[0].Stat) {
		return
	}
	ops := []zk.Op{zk.DeleteOp(own, zk.AnyVersion)}
	c, err := zklayout.DecodeController(found[1].Data)
	wasController := err == nil && found[1].Stat.EphemeralOwner == found[0].Stat.EphemeralOwner
	if wasController {
		ops = append(ops, zk.CheckOp(chroot+zklayout.ControllerEpochPath, c.EpochVersion), zk.DeleteOp(controller, zk.AnyVersion))
	}
	_, _ = z.Multi(ctx, ops...)
}
