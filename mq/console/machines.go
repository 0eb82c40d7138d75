package console

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/vivarium-go/vivarium/zk"
)

// This file polls the status of the ZooKeeper servers, and of the brokers in this process. That is separate from the
// polling of topics and groups, so that the status stays current while a broker hangs.

// machineStatus is the status of one server or broker, as the browser gets it.
type machineStatus struct {
	machine
	Address string `json:"address,omitempty"` // of a server elsewhere
	Down    bool   `json:"down,omitempty"`
	Link    string `json:"link,omitempty"` // the state of its network link, if the console can inject faults there
	Problem string `json:"problem,omitempty"`
	// Of brokers:
	Warnings []string `json:"warnings,omitempty"`
	// Of servers:
	Role        string `json:"role,omitempty"`
	Zxid        string `json:"zxid,omitempty"`
	Znodes      string `json:"znodes,omitempty"`
	Connections string `json:"connections,omitempty"`
}

func (be *backend) pollMachines(ctx context.Context) pageRows {
	var all []machineStatus
	if be.cfg.ensemble() == nil { // the ensemble runs in other processes
		addresses, _ := be.zookeeperServers()
		all = make([]machineStatus, len(addresses))
		inParallel(ctx, addresses, func(ctx context.Context, i int, address string) {
			all[i] = be.remoteServer(ctx, address)
			all[i].machine = machine{"server", int64(i)}
		})
	}

	for _, m := range be.faults.machines() { // the brokers and servers in this process
		all = append(all, be.localStatus(m))
	}
	out := pageRows{}
	for _, status := range all {
		out[fmt.Sprint(status.Kind, "/", status.ID)] = encodeJSON(status)
	}
	if kinds, _ := be.gateways.latest(); kinds != (gatewayKinds{}) {
		out["gateways"] = encodeJSON(kinds)
	}
	return out
}

// localStatus returns the status of a broker or a server in this process.
func (be *backend) localStatus(m machine) machineStatus {
	status := machineStatus{machine: m, Link: be.faults.linkState(m), Down: true}
	if m.Kind == "broker" {
		if b := be.cfg.Cluster.Broker(int32(m.ID)); b != nil {
			status.Down = false
			status.Problem = errorText(b.Health())
			status.Warnings = b.HealthDetails()
		}
		return status
	}

	server := be.cfg.ensemble().Server(m.ID)
	if server == nil || errors.Is(server.Err(), zk.ErrServerClosed) {
		return status
	}
	stats := server.Stats()
	status.Down = server.Err() != nil
	status.Problem = errorText(server.Err())
	status.Role = stats.Status.State
	status.Zxid = hexID(stats.Status.Zxid)
	status.Znodes = strconv.FormatInt(stats.Znodes, 10)
	status.Connections = strconv.Itoa(stats.Connections)
	return status
}
