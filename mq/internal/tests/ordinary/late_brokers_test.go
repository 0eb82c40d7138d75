//go:build integration

package ordinary_test

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

var lateBrokers = condition{
	name: "late brokers, and the first is lost", start: startBrokerInTurn, machines: 3, disk: usualDisk, event: loseFirstBroker,
	repeatsMax: 8, // the jobs whose acknowledgements are lost with the broker
}

// startBrokerInTurn starts a machine's ZooKeeper server at once, and its broker 200 ms after the previous machine's.
// The service starts as soon as its own broker runs, so the first one creates all topics.
func startBrokerInTurn(d *day, machine int) *process {
	host := hosts[machine]
	network := countedNetwork{d.network.Host(host), &d.traffic}
	var specs []zk.ServerSpec
	var servers, brokers []string
	for i, name := range hosts {
		specs = append(specs, zk.ServerSpec{ID: int64(i + 1), Peer: name + ":2888"})
		servers = append(servers, name+":2181")
		brokers = append(brokers, name+":9092")
	}
	server := must(zk.StartServer(d.Context(), zk.Config{
		ID: int64(machine + 1), Servers: specs, Peers: network, Clients: []zk.Endpoint{{Network: network, Address: servers[machine]}},
		AllowInsecure: true, Logger: d.logger,
	}))(d)
	d.Cleanup(func() { _ = server.Close() })
	d.expectSuccess(server.Ready(d.Context()))

	testwait.Sleep(time.Duration(machine) * 200 * time.Millisecond)
	broker := must(mq.StartBroker(d.Context(), mq.Config{
		BrokerID: int32(machine + 1), Network: network, Listeners: []mq.Listener{{Address: brokers[machine]}},
		Zookeeper: zk.ClientConfig{Servers: servers, Network: network}, DataDir: "data", FS: d.volumes[machine], Logger: d.logger,
	}))(d)
	d.Cleanup(func() { _ = broker.Close() })

	client := must(mq.Connect(d.Context(), mq.ClientConfig{Seeds: brokers, Network: network, Logger: d.logger}))(d)
	p := &process{machine: machine, server: broker, broker: broker, client: client}
	d.serve(p)
	return p
}

func loseFirstBroker(d *day) {
	d.expectSuccess(d.processes[0].Load().server.Close())
	d.stop(0)
}
