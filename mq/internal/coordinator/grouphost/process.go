package grouphost

import (
	"net"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
)

// An embedded broker dies together with the consumers in its process. After a restart their groups would stall until
// the dead members' sessions expired. So the stored host of a member in the broker's own process is "PROCESS/HOST",
// where PROCESS is a fixed prefix and a random token. The restarted broker has the same prefix and another token, by
// which it recognizes those members and drops them at once.
//
// There are two tokens. Owner.Token is for clients that are closed with the broker's owner, the object that embeds the
// broker. transport.ProcessToken is for the other clients in the process, which may outlive the owner.

// processPrefix returns the part of a process name that stays the same when this broker restarts.
func (g *Host) processPrefix() string {
	if g.cfg.Broker.Owner.Cluster {
		return "cluster-"
	}
	return "broker" + strconv.Itoa(int(g.cfg.Broker.BrokerID)) + "-"
}

// ProcessOf returns the name of this process for a client that runs in it, and "" for any other client. token is the
// one that the client has sent, if any.
func (g *Host) ProcessOf(token string, remote net.Addr) string {
	_, inMemory := remote.(memnet.Addr)
	hasOwnerToken := token != "" && token == g.cfg.Broker.Owner.Token
	onOwnerNetwork := inMemory && g.cfg.Broker.Owner.OwnNetwork
	switch {
	case hasOwnerToken || onOwnerNetwork:
		return g.processPrefix() + g.cfg.Broker.Owner.Token
	case token == transport.ProcessToken || inMemory:
		return g.processPrefix() + transport.ProcessToken
	}
	return ""
}

// hasEnded reports whether a member with this stored host has ended together with an earlier run of this broker.
func (g *Host) hasEnded(host string) bool {
	name, _, _ := strings.Cut(host, "/")
	token, ours := strings.CutPrefix(name, g.processPrefix())
	return ours && token != g.cfg.Broker.Owner.Token && token != transport.ProcessToken
}
