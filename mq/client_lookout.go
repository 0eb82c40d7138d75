package mq

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/relay"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

// awaitNeed returns when a refresh is due, or ctx has ended.
//
// A client that knows one broker looks out for others. No error would tell it that the cluster has grown, and once that broker is dead it has
// none to ask.
func (k *metadataKeeper) awaitNeed(ctx context.Context) {
	age := time.NewTimer(k.c.cfg.MetadataMaxAge)
	defer age.Stop()
	var look <-chan time.Time
	if len(k.current().brokers) == 1 {
		tick := time.NewTicker(wire.LookoutMillis * time.Millisecond)
		defer tick.Stop()
		look = tick.C
	}
	for {
		select {
		case <-look:
			k.lookOut()
			continue
		case <-k.wake:
		case <-age.C:
		case <-ctx.Done():
		}
		return
	}
}

// lookOut asks for the list of brokers alone, over a connection that is open, and has the view refreshed if there are more than one.
// It leaves Apache's brokers in peace, which do not grow into a cluster by themselves.
func (k *metadataKeeper) lookOut() {
	for _, conn := range k.c.pool.conns() {
		if _, ours := conn.versions[relay.Key]; !ours || conn.lane != quickLane {
			continue
		}
		k.c.pool.spawn(func() {
			resp, err := conn.roundTrip(k.c.pool.ctx, metadataRequest(nil, false), slowAfter, k.c.cfg.RequestTimeout)
			if err == nil && len(resp.(*kmsg.MetadataResponse).Brokers) > 1 {
				k.kick()
			}
		})
		return
	}
}
