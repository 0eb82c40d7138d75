package broker

import (
	"context"
	"net"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
	"github.com/vivarium-go/vivarium/zk"
)

// This file recognizes what has died with a broker's former process, so that a restart need not wait for its sessions:
// the members of groups that lived there and, in a Cluster, the other brokers.

// dropFormerBrokers deletes the registrations that the cluster's brokers have left in its own ensemble, before any of
// them starts. In a copy of the directories those name the original's brokers, which the copy must not dial. After
// an error a broker waits for its former session, or reports the error itself.
func (c *Cluster) dropFormerBrokers(ctx context.Context) {
	if !c.owned || c.cfg.DataDir == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, nodePatience)
	defer cancel()
	cfg := c.ensemble.ClientConfig()
	cfg.Chroot, cfg.Auth = c.chroot, c.cfg.Zookeeper.Auth
	z, err := zk.Connect(ctx, cfg)
	if err != nil {
		return
	}
	defer z.Close()
	_, controller, _ := z.Get(ctx, layout.ControllerPath) // without it no session is the controller's
	for _, id := range c.IDs() {
		_, st, err := z.Get(ctx, layout.BrokerPath(id))
		if err == nil && st.EphemeralOwner == controller.EphemeralOwner {
			err = z.Delete(ctx, layout.ControllerPath, zk.AnyVersion)
		}
		if err == nil {
			_ = z.Delete(ctx, layout.BrokerPath(id), zk.AnyVersion)
		}
	}
}

// lifePrefix begins the names that this broker, and its predecessors on the same data, give to their processes.
func (b *parts) lifePrefix() string {
	if b.cfg.Owner.Cluster {
		return "cluster-"
	}
	return "broker" + strconv.Itoa(int(b.cfg.BrokerID)) + "-"
}

// lifeOf returns a name for what a client in this process ends with, and "" for any other client. Groups store the name
// before the member's host.
func (b *parts) lifeOf(token string, remote net.Addr) string {
	switch _, inMemory := remote.(memnet.Addr); {
	case token != "" && token == b.cfg.Owner.Token, inMemory && b.cfg.Owner.OwnNetwork:
		return b.lifePrefix() + b.cfg.Owner.Token
	case token == transport.ProcessToken, inMemory:
		return b.lifePrefix() + transport.ProcessToken
	}
	return ""
}

// hasEnded reports whether a member with this stored host has ended with a predecessor of this broker.
func (b *parts) hasEnded(host string) bool {
	name, _, _ := strings.Cut(host, "/")
	token, ours := strings.CutPrefix(name, b.lifePrefix())
	return ours && token != b.cfg.Owner.Token && token != transport.ProcessToken
}
