package console

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/broker/faultproxy"
	"github.com/vivarium-go/vivarium/zk"
)

// With Config.AllowFaults, viewers can kill, restart, cut off and slow down the brokers and ZooKeeper servers of a
// cluster in this process. Each machine has one link state, from which the faults between pairs of hosts are derived.

// NewFaultNetwork returns a TCP network on which a console can cut off and slow down a cluster's brokers: use it as
// mq.ClusterConfig.Network. Every byte is proxied through memory, so it is for development.
func NewFaultNetwork() mq.Network { return &faultproxy.Network{Links: zk.NewMemoryNetwork()} }

// slowLinkDelay is the one-way delay of a slowed machine. Sessions of one second survive it.
const slowLinkDelay = 100 * time.Millisecond

// These are the states of a machine's network link, as the browser shows them.
const (
	linkWhole = "whole"
	linkCut   = "cut"
	linkSlow  = "slow"
)

// machine names a broker or a server in this process.
type machine struct {
	Kind string `json:"kind"` // broker or server
	ID   int64  `json:"id"`
}

// host returns the machine's name on an in-memory network.
func (m machine) host() string {
	if m.Kind == "broker" {
		return fmt.Sprint("mq-", m.ID)
	}
	return fmt.Sprint("zk-", m.ID)
}

// faults holds the faults that viewers have injected into a cluster's network.
type faults struct {
	cluster *mq.Cluster
	mu      struct {
		sync.Mutex
		links map[machine]string // the link states that viewers have set; nil after close
	}
}

func newFaults(cluster *mq.Cluster) *faults {
	f := &faults{cluster: cluster}
	f.mu.links = map[machine]string{}
	return f
}

// machines lists the brokers and servers in this process, which are none if the console has no cluster there.
func (f *faults) machines() (all []machine) {
	if f.cluster == nil {
		return nil
	}
	for _, id := range f.cluster.IDs() {
		all = append(all, machine{"broker", int64(id)})
	}
	if e := f.cluster.Ensemble(); e != nil {
		for _, id := range e.IDs() {
			all = append(all, machine{"server", id})
		}
	}
	return all
}

// network returns the network on which a machine can be cut off, or nil.
func (f *faults) network(m machine) *zk.MemoryNetwork {
	network := f.cluster.Network()
	if m.Kind == "server" {
		network = f.cluster.Ensemble().Network()
	} else if proxy, ok := network.(*faultproxy.Network); ok {
		return proxy.Links
	}
	memory, _ := network.(*zk.MemoryNetwork)
	return memory
}

// linkState returns the state of a machine's link, or "" if its network does not support faults.
func (f *faults) linkState(m machine) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if link := f.mu.links[m]; link != "" || f.network(m) == nil {
		return link
	}
	return linkWhole
}

func (f *faults) setLink(m machine, link string) error {
	if f.network(m) == nil {
		return statusError(http.StatusConflict, "the network of %s %d has no faults: see Config.AllowFaults", m.Kind, m.ID)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.links == nil {
		return errClosed
	}
	f.mu.links[m] = link
	f.applyLinksLocked(m)
	return nil
}

// applyLinksLocked updates the network between m and every other host. A pair of hosts is cut if the link of either
// host is cut, and slow if the link of either is slow.
func (f *faults) applyLinksLocked(m machine) {
	const ownClients = "" // the host of this program's clients
	others := map[string]string{ownClients: linkWhole, faultproxy.Outside: linkWhole}
	for _, o := range f.machines() {
		if o != m {
			others[o.host()] = f.mu.links[o]
		}
	}

	network := f.network(m)
	own := f.mu.links[m]
	for host, link := range others {
		var delay time.Duration
		if own == linkSlow || link == linkSlow {
			delay = slowLinkDelay
		}
		network.Delay(m.host(), host, delay)

		if own == linkCut || link == linkCut {
			network.Partition(m.host(), host)
		} else {
			network.Join(m.host(), host)
		}
	}
}

// close heals every link that viewers have changed, and makes setLink fail from then on.
func (f *faults) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	touched := f.mu.links
	f.mu.links = nil
	for m := range touched {
		f.applyLinksLocked(m)
	}
}

func (f *faults) apply(ctx context.Context, m machine, action string) error {
	if !slices.Contains(f.machines(), m) {
		return statusError(http.StatusNotFound, "there is no %.20s %d", m.Kind, m.ID)
	}
	switch action {
	case linkCut, linkSlow:
		return f.setLink(m, action)
	case "heal":
		return f.setLink(m, linkWhole)
	case "kill":
		if m.Kind == "server" {
			return f.cluster.Ensemble().Kill(m.ID)
		}
		return f.cluster.Kill(int32(m.ID))
	case "restart":
		_ = f.setLink(m, linkWhole) // a machine cannot start while it is cut off
		if m.Kind == "broker" {
			return f.cluster.Restart(ctx, int32(m.ID))
		}
		if s := f.cluster.Ensemble().Server(m.ID); s != nil && s.Err() == nil {
			return nil // a repeated click
		}
		return f.cluster.Ensemble().Restart(ctx, m.ID)
	}
	return badRequest("there is no fault %.20q: only kill, restart, cut, slow and heal", action)
}

func (be *backend) serveFault(w http.ResponseWriter, r *http.Request) error {
	if !be.cfg.AllowFaults {
		return statusError(http.StatusForbidden, "this console allows no faults")
	}
	var in struct {
		machine
		Action string
	}

	if err := readBody(w, r, &in); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(be.ctx, actionTimeout)
	defer cancel()
	if err := be.faults.apply(ctx, in.machine, in.Action); err != nil {
		return err
	}
	replyJSON(w, in.machine)
	return nil
}
