package grouphost

import (
	"net"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
)

// An embedded broker dies together with the consumers in its process. After a restart their groups would stall until
// the dead members' sessions expired. So a group stores the name of a member's process before the member's host, if
// that process is also the broker's. The restarted broker has another name, and drops those members at once.

// processPrefix begins the names that this broker, and its predecessors on the same data, give to their processes.
func (g *Host) processPrefix() string {
	if g.cfg.Broker.Owner.Cluster {
		return "cluster-"
	}
	return "broker" + strconv.Itoa(int(g.cfg.Broker.BrokerID)) + "-"
}

// ProcessOf returns the name of this process for a client that runs in it, and "" for any other client.
func (g *Host) ProcessOf(token string, remote net.Addr) string {
	switch _, inMemory := remote.(memnet.Addr); {
	case token != "" && token == g.cfg.Broker.Owner.Token, inMemory && g.cfg.Broker.Owner.OwnNetwork:
		return g.processPrefix() + g.cfg.Broker.Owner.Token
	case token == transport.ProcessToken, inMemory:
		return g.processPrefix() + transport.ProcessToken
	}
	return ""
}

// hasEnded reports whether a member with this stored host has ended with a predecessor of this broker.
func (g *Host) hasEnded(host string) bool {
	name, _, _ := strings.Cut(host, "/")
	token, ours := strings.CutPrefix(name, g.processPrefix())
	return ours && token != g.cfg.Broker.Owner.Token && token != transport.ProcessToken
}
