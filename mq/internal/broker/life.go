package broker

import (
	"net"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// This file recognizes the members of groups that live in the broker's process. They die with it, so after a restart
// their groups need not wait for their sessions.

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
