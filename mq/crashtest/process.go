package crashtest

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// Process is one run of an instance of a service, on a host of its own. Faults reach only the connections that are made
// through it. It is an mq.Network, and its methods are safe for concurrent use.
type Process struct {
	// Name names the instance, such as "billing-2". The instance's next process has the same name, so it suits a
	// transactional id.
	Name string
	// Addrs are the brokers' addresses.
	Addrs []string

	cluster   *mqtest.Cluster
	host      string // no other process ever has it
	realTime  bool
	crashTrap *callTrap // picks the call of Alive or Call in which a process of the service crashes
	failTrap  *callTrap // picks the call of Call that fails or stalls
	task      *task
	cancel    context.CancelFunc // ends the context of the service's function
	dialed    atomic.Bool
	cutOff    atomic.Bool
	killed    atomic.Bool
	dead      chan struct{} // is closed when the killed process has lost its network, and its context has ended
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
	if err != nil {
		return nil, err
	}
	if !p.realTime && calledByKafkaGoGroup() {
		return &serialConn{Conn: conn}, nil // keeps a mutex of kafka-go from stopping virtual time
	}
	return conn, nil
}

// Dial is DialContext without a context. It makes the Process a dialer for sarama's Config.Net.Proxy.
func (p *Process) Dial(network, address string) (net.Conn, error) {
	return p.DialContext(context.Background(), network, address)
}

// Listen opens a listener that ends with the process, at an address such as p.Name+":80". The load reaches it through
// the Cluster's Network.
func (p *Process) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return p.cluster.Network.Host(p.host).Listen(ctx, network, address)
}

// Alive reports whether the process has neither crashed nor returned. It is still true during an orderly stop. A fake
// database should refuse the writes of a process that is not alive, since a real one would never have got them.
//
// Some faults crash the process within this call. Such a crash finds a mistake between two writes, however close they
// are. Unlike [Process.Call], Alive never stalls, so a fake may call it with its lock held.
func (p *Process) Alive() bool { return p.survives("Alive") }

// Call stands for a request to a dependency, such as a database. A fake, or a wrapper of the real one, calls it before
// each read and write, and returns its error. name describes the request in the list of faults.
//
// Call does what Alive does, and fails if the process is not alive. Some faults also make it fail in a living process.
// Other faults stall the call, and cut the process off, until another process has had time to take its work over; then
// Call returns nil. So call it before the fake takes its lock.
func (p *Process) Call(name string) error {
	if !p.killed.Load() && p.failTrap.catches() {
		call := &caughtCall{caller: p, name: name, result: make(chan error, 1)}
		p.failTrap.caught <- call
		if err := <-call.result; err != nil {
			return err
		}
	}

	if !p.survives(name) {
		return fmt.Errorf("crashtest: %s: the process has ended", name)
	}
	return nil
}

// survives lets a fault crash the process at a call, and reports whether the process is alive.
func (p *Process) survives(call string) bool {
	if !p.killed.Load() && p.crashTrap.catches() {
		p.kill()
		p.crashTrap.caught <- &caughtCall{caller: p, name: call}
	}
	if p.killed.Load() {
		<-p.dead // or the caller could still report its failure to a broker
		return false
	}
	return true
}

// kill ends the process as kill -9 does. The network goes before the context. Otherwise the service would commit and
// leave its group, and the crash would be an orderly stop. The context goes before the clients are closed and Call
// fails, so that the service can tell those errors from its own.
func (p *Process) kill() {
	if p.killed.Swap(true) {
		return
	}
	memnet.Of(p.cluster.Network).Down(p.host)
	p.cancel()
	close(p.dead)
}
