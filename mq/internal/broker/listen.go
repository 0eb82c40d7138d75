package broker

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/api"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
)

// boundListener is a listener with the address clients are told.
type boundListener struct {
	cfg  Listener
	nl   net.Listener
	host string
	port int32
}

// listen binds every listener.
func (b *Broker) listen(ctx context.Context) error {
	for _, l := range b.cfg.Listeners {
		nl, err := l.Network.Listen(ctx, "tcp", l.Address)
		if err != nil {
			return fmt.Errorf("listener %s: %w", l.Name, err)
		}
		bl := boundListener{cfg: l, nl: nl}
		b.bound = append(b.bound, bl)
		host, port, err := net.SplitHostPort(nl.Addr().String())
		if err != nil {
			return fmt.Errorf("listener %s: bound address: %w", l.Name, err)
		}
		if l.Advertised != "" {
			advertised := ""
			if host, advertised, err = net.SplitHostPort(l.Advertised); err == nil && advertised != "0" {
				port = advertised
			}
		}
		n, err := strconv.ParseInt(port, 10, 32)
		if err != nil {
			return fmt.Errorf("listener %s: port %q: %w", l.Name, port, err)
		}
		last := &b.bound[len(b.bound)-1]
		last.host, last.port = host, int32(n)
	}
	return nil
}

// serve starts answering on every listener.
func (b *Broker) serve() {
	backend := api.Backend{Metadata: b.admin, Logs: b.host, Members: b.groups, Offsets: b.groups, Groups: b.groups, Consumers: b.groups, Txns: b.txns, Admin: b.admin, ZnodeOffsets: b.admin}
	b.server = api.New(api.Config{
		RequestBytesMax: int(b.cfg.SocketRequestBytesMax), FetchBytesMax: int(b.cfg.FetchBytesMax),
		ConnectionsMax: b.connectionsMax, InFlightMax: b.cfg.MaxInFlightRequests, QueuedBytesMax: b.cfg.QueuedRequestBytesMax,
		IdleMax: b.cfg.ConnectionsIdleMax, StallMax: stallMax, Logger: b.cfg.Logger,
	}, backend)
	for _, l := range b.bound {
		b.server.Serve(l.nl, l.cfg.Name)
	}
}

// connectionsMax implements api.Config.
func (b *Broker) connectionsMax() (all, host int) {
	now := b.cfg.changed(b.image.Load())
	return now.limit(maxConnections, b.cfg.MaxConnections), now.limit(maxConnectionsPerIP, int(b.cfg.number(maxConnectionsPerIP)))
}

// stallMax is how long a frame may take to arrive, or to double what has arrived, and a response to be taken.
const stallMax = 30 * time.Second

// endpoints are the addresses to register.
func (b *Broker) endpoints() []layout.Endpoint {
	out := make([]layout.Endpoint, len(b.bound))
	for i, l := range b.bound {
		out[i] = layout.Endpoint{Listener: l.cfg.Name, Host: l.host, Port: l.port, Protocol: "PLAINTEXT"}
	}
	return out
}
