package zksession

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/zk"
)

// A program that runs both the ZooKeeper servers and the brokers calls these functions before it restarts its brokers.

// RestoredChroot returns the chroot below which a cluster was restored from a backup, or "" if there is none. The
// restore writes it to ChrootPath, for brokers that are configured without one. The client z must have no chroot.
//
// If a cluster lives at the root, RestoredChroot returns "". Otherwise any client could send that cluster's brokers
// elsewhere by writing ChrootPath.
func RestoredChroot(ctx context.Context, z *zk.Client) (string, error) {
	found, err := z.MultiRead(ctx, zk.GetOp(zklayout.ChrootPath), zk.GetOp(zklayout.IncarnationsPath))
	if err != nil {
		return "", err
	}

	chroot, incarnations := found[0], found[1]
	noClusterAtRoot := errors.Is(incarnations.Err, zk.ErrNoNode) // every cluster has that znode
	if chroot.Err == nil && noClusterAtRoot {
		return string(chroot.Data), nil
	}
	return "", nil
}

// DropRegistration speeds up the restart of a killed broker, whose ephemeral znodes would stay until its session
// expires. It deletes the broker's registration below chroot, if dead confirms from the znode's Stat that its owner has
// ended. If the same session holds /controller, it deletes that too. It reports no error: after a failure the new
// broker just waits for the expiry.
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
		// The check fails if another broker has become the controller since the read, whose znode must stay.
		ops = append(ops, zk.CheckOp(chroot+zklayout.ControllerEpochPath, c.EpochVersion), zk.DeleteOp(controller, zk.AnyVersion))
	}
	_, _ = z.Multi(ctx, ops...)
}
