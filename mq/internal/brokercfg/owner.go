package brokercfg

import (
	"context"
	"net"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

// Owner is what the cluster or node that has started a broker adds to it. It is zero for a broker on its own.
type Owner struct {
	// Token is random, and is shown by the clients that end with the owner. See wire.LifeTag.
	Token string
	// Cluster says that all brokers are in this process.
	Cluster bool
	// OwnNetwork says that the network in memory, and so each client on it, ends with the owner.
	OwnNetwork bool
	// Succeeds says that the owner has just started the ensemble, so any registration there is that of a dead process.
	Succeeds bool
	// RemoveNode and MemoryFull are those of api.Config, and may be nil.
	RemoveNode func(ctx context.Context, id int32) backend.Outcome
	MemoryFull func(bytes int) string
}

// lifePrefix begins the names that this broker, and its predecessors on the same data, give to their processes.
func (c *Config) lifePrefix() string {
	if c.Owner.Cluster {
		return "cluster-"
	}
	return "broker" + strconv.Itoa(int(c.BrokerID)) + "-"
}

// LifeOf returns a name for what a client in this process ends with, and "" for any other client. Groups store the name
// before the member's host.
func (c *Config) LifeOf(token string, remote net.Addr) string {
	switch _, inMemory := remote.(memnet.Addr); {
	case token != "" && token == c.Owner.Token, inMemory && c.Owner.OwnNetwork:
		return c.lifePrefix() + c.Owner.Token
	case token == wire.ProcessToken(), inMemory:
		return c.lifePrefix() + wire.ProcessToken()
	}
	return ""
}

// HasEnded reports whether a member with this stored host has ended with a predecessor of this broker.
func (c *Config) HasEnded(host string) bool {
	name, _, _ := strings.Cut(host, "/")
	token, ours := strings.CutPrefix(name, c.lifePrefix())
	return ours && token != c.Owner.Token && token != wire.ProcessToken()
}
