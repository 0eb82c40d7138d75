package crashtest

import (
	"context"
	"net"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// Process is one run of an instance of a service, on a host of its own. Faults reach only the connections that are made
// through it. It is an mq.Network, and its methods are safe for concurrent use.
type Process struct {
	// Name names the instance, such as "billing-2". A successor has the same, so it suits a transactional id.
	Name string
	// Addrs are the brokers' addresses.
	Addrs []string

	cluster    *mqtest.Cluster
	host       string // no other process ever has it
	crashPoint *crashPoint
	task       *task
	cancel     context.CancelFunc // ends the context of the service's function
	dialed     atomic.Bool
	killed     atomic.Bool
	dead       chan struct{} // is closed when the killed process has lost its network
}

// Connect returns a client, which is closed after the process has ended. For a configuration of your own, call
// mq.Connect with p.Addrs as Seeds and p as Network.
func (p *Process) Connect(ctx context.Context) (*mq.Client, error) {
	client, err := p.cluster.ConnectWith(ctx, mq.ClientConfig{ClientID: p.Name, Network: p})
	if err != nil {
		return nil, err
	}

	go func() {
		<-p.dead
		_ = client.Close() // it has no network any more
	}()
	return client, nil
}

// DialContext connects from the process. It is the dialer for franz-go and kafka-go.
func (p *Process) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	p.dialed.Store(true)
	conn, err := p.cluster.Network.Host(p.host).DialContext(ctx, network, address)
	if err == nil && calledByKafkaGoGroup() {
		conn = &serialConn{Conn: conn}
	}
	return conn, err
}

// Listen opens a listener that ends with the process, at an address such as p.Name+":80". The load reaches it through
// the Cluster's Network.
func (p *Process) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return p.cluster.Network.Host(p.host).Listen(ctx, network, address)
}

// Alive reports whether the process has neither crashed nor returned. It is still true during an orderly stop. A fake
// database should refuse the writes of a process that is not alive, since a real one would never have got them.
//
// Some faults crash the process within this call. That finds a mistake between two writes, however close they are.
func (p *Process) Alive() bool {
	if !p.killed.Load() {
		p.crashPoint.pass(p)
	}
	if p.killed.Load() {
		<-p.dead // or the caller could still report its failure to a broker
		return false
	}
	return true
}

// kill ends the process as kill -9 does. The network goes before the context. Otherwise the service would commit and
// leave its group, and the crash would be an orderly stop.
func (p *Process) kill() {
	if p.killed.Swap(true) {
		return
	}
	memnet.Of(p.cluster.Network).Down(p.host)
	close(p.dead)
	p.cancel()
}
