//go:build integration

package ordinary_test

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// shutdownGrace is how long a process may take to stop, as on Kubernetes.
const shutdownGrace = 30 * time.Second

var hosts = []string{"a", "b", "c"}

// server is the part of a cluster that runs in a process.
type server interface {
	Health() error
	Shutdown(context.Context) error
	Close() error
}

// process is one replica of the service, from its start to its stop.
type process struct {
	machine          int
	server           server
	broker           *mq.Broker
	client           *mq.Client
	connectZookeeper func(context.Context) (*zk.Client, error)
	// beforeStop has what the service ends before it shuts its client down.
	beforeStop []func()

	accept   func(unit) error
	requests sync.WaitGroup
	mu       sync.Mutex
	stopping bool
}

// startAlone starts what a file: address starts, on a simulated volume.
func startAlone(d *day, machine int) *process {
	cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: d.volumes[machine], Logger: d.logger}
	cluster := must(mq.StartCluster(d.Context(), cfg))(d)
	d.Cleanup(func() { _ = cluster.Close() })

	network := countedNetwork{cluster.Network(), &d.traffic}
	client := must(cluster.ConnectWith(d.Context(), mq.ClientConfig{Network: network, Logger: d.logger}))(d)
	return &process{machine: machine, server: cluster, broker: cluster.Broker(1), client: client, connectZookeeper: cluster.Ensemble().Connect}
}

// startNode starts what a node: address starts, on a simulated volume and without TLS. It returns when the node serves.
func startNode(d *day, machine int) *process {
	cfg := mq.NodeConfig{
		ID: int32(machine + 1), Hosts: hosts, DataDir: "data", FS: d.volumes[machine], Logger: d.logger,
		Network: countedNetwork{d.network.Host(hosts[machine]), &d.traffic}, AllowInsecure: true,
	}
	node := must(mq.StartNode(d.Context(), cfg))(d)
	d.Cleanup(func() { _ = node.Close() })
	testwait.Within(d, time.Minute, "the node serves", func() bool { return node.Serving() == nil })

	connectZookeeper := func(ctx context.Context) (*zk.Client, error) { return zk.Connect(ctx, node.ZookeeperConfig()) }
	client := must(node.Connect(d.Context()))(d)
	return &process{machine: machine, server: node, broker: node.Broker(), client: client, connectZookeeper: connectZookeeper}
}

func (d *day) setUpMachines() {
	d.processes = make([]atomic.Pointer[process], d.condition.machines)
	d.network = zk.NewMemoryNetwork()
	for machine := range d.condition.machines {
		d.volumes = append(d.volumes, newVolume(d.condition.disk, &d.traffic))
		for _, other := range hosts[:machine] {
			d.network.Delay(hosts[machine], other, d.condition.latency)
		}
	}
}

func (d *day) startAll() []*process {
	started := make([]*process, len(d.processes))
	var starts sync.WaitGroup
	for machine := range started {
		starts.Go(func() { started[machine] = d.condition.start(d, machine) })
	}
	starts.Wait()
	require.NotContains(d, started, (*process)(nil))
	return started
}

// serve starts the load's service in a process, and lets the process take requests.
func (d *day) serve(p *process) {
	p.accept = d.load.serve(d, p)
	d.processes[p.machine].Store(p)
}

// take has the process accept a unit, and returns false if the process is stopping.
func (p *process) take(d *day, u unit) bool {
	p.mu.Lock()
	if p.stopping {
		p.mu.Unlock()
		return false
	}
	p.requests.Add(1)
	p.mu.Unlock()
	defer p.requests.Done()

	defer d.sent(time.Now())
	d.expectSuccess(p.accept(u))
	return true
}

// stop ends a process gracefully: first its requests, then its handlers, and then its servers.
func (d *day) stop(machine int) {
	p := d.processes[machine].Swap(nil)
	p.mu.Lock()
	p.stopping = true
	p.mu.Unlock()
	p.requests.Wait()
	p.endService()

	ctx, cancel := context.WithTimeout(d.Context(), shutdownGrace)
	defer cancel()
	d.expectSuccess(p.client.Shutdown(ctx))
	d.expectSuccess(p.server.Shutdown(ctx))
}

func (p *process) endService() {
	for _, end := range p.beforeStop {
		end()
	}
}

// closeAll ends what the day has left running.
func (d *day) closeAll() {
	for machine := range d.processes {
		if p := d.processes[machine].Swap(nil); p != nil {
			p.endService()
			_ = p.client.Close()
			_ = p.server.Close()
		}
	}
	d.background.Wait()
}
