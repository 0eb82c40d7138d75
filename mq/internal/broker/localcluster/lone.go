package localcluster

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/zk"
)

// loneSessionTimeout is the ZooKeeper session timeout of a cluster's only broker on a private network. The default of
// one second costs three pings a second, and would detect nothing: the broker and its server end together, and no
// network fault can part them. Brokers that are added later notice this broker's end by its closed port.
const loneSessionTimeout = 6 * time.Second

// hasLoneSession reports whether loneSessionTimeout applies to a broker.
func (c *Cluster) hasLoneSession(id int32) bool {
	startedAlone := c.cfg.Brokers == 1 && c.cfg.Servers == 1 && id == 1
	private := c.ownsEnsemble && c.cfg.Network == nil
	return startedAlone && private && c.cfg.Broker.ZookeeperSessionTimeout == 0
}

// dropRegistration deletes the registration of a broker that does not run, so that its restart need not wait for the
// former session to expire. After an error the restart waits.
func (c *Cluster) dropRegistration(ctx context.Context, id int32) {
	ctx, cancel := context.WithTimeout(ctx, loneSessionTimeout)
	defer cancel()
	z, err := zk.Connect(ctx, c.ensembleClient())
	if err != nil {
		return
	}
	defer z.Close()
	zksession.DropRegistration(ctx, z, c.chroot, id, func(zk.Stat) bool { return true })
}
