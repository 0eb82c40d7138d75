package peer

import (
	"context"
	"net"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/redial"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
)

// guardPeriod is how often Guard checks on a broker whose response is outstanding.
const guardPeriod = 2 * time.Second

// Guard closes a connection when waiting for its response has become pointless:
//   - the broker has left the cluster;
//   - the brokers' health reports blame it for broken links between them; or
//   - a probing dial shows that the network is back after an outage, while TCP still waits to retransmit.
//
// A broker that is only slow keeps its connection. The caller calls stop when it has its responses.
func (c *Conn) Guard(ctx context.Context, image func() *metadata.Image, broker int32) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	timer := time.AfterFunc(guardPeriod, func() {
		defer close(ended)
		var probe redial.Probe
		defer probe.Stop()
		for ctx.Err() == nil {
			if img := image(); img.Brokers[broker] == nil || img.Diagnosis.Blamed(broker) {
				c.Close()
				return
			}
			probe.Start(ctx, c.dial, c.addr, c.Close)
			_ = retry.Sleep(ctx, guardPeriod/2)
		}
	})
	return func() {
		cancel()
		if !timer.Stop() {
			<-ended
		}
	}
}

// keepAlive makes the kernel give up an idle connection whose peer has been silent for 5 s. That wakes no goroutine.
func keepAlive(nc net.Conn) {
	if tcp, ok := nc.(*net.TCPConn); ok {
		_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: 2 * time.Second, Interval: time.Second, Count: 3}) // some systems do not support it
	}
}
