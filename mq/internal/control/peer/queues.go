package peer

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
)

// QueueAdmin returns a way to ask all live brokers about queues, this one included, over connections of its own. The
// caller must call done.
func QueueAdmin(ctx context.Context, dialer *Dialer, image func() *metadata.Image) (_ *queueadmin.Cluster, done func()) {
	ctx, cancel := context.WithCancel(ctx)
	sender := NewSender(ctx, dialer, image, Pipeline)
	send := func(ctx context.Context, broker int32, req kmsg.Request) (kmsg.Response, error) {
		return Ask(ctx, sender, broker, req)
	}
	return &queueadmin.Cluster{Brokers: image().BrokerIDs(), Send: send}, func() {
		cancel()
		sender.Close()
	}
}
