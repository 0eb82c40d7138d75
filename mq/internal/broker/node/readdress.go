package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"strconv"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/zk"
)

// A node may come back at a new address, with its data or fresh, that is, empty. The other servers reach a member only
// at the address in the ensemble's configuration, so the node cannot join a quorum and change that address itself.
//
// The node therefore connects to the other nodes as a ZooKeeper client, and puts its address into an ephemeral child of
// nodesPath (requestAddress). The controller's node reconfigures the ensemble once no broker is registered under that
// id (readdress).
//
// Nodes that are configured by a list of Voters need no request: the controller's node finds the new address in its own
// list.

// requestAddress asks the other nodes, if they serve, to look for this node at its current address. It fails if another
// node runs under the same id, or if a fresh node lacks the brokers' login. It ignores other failures, because the
// other nodes need not be running yet, and awaitEnsemble asks again.
func (n *Node) requestAddress(ctx context.Context) error {
	if len(n.cfg.Voters) > 0 {
		return nil // such nodes have no port for clients; the controller's node takes the address from its own list
	}

	connecting, cancel := context.WithTimeout(ctx, 2*nodeTick)
	defer cancel()
	c, err := zk.Connect(connecting, n.otherServers())
	if errors.Is(err, zk.ErrAuthFailed) && n.fresh && n.cfg.Broker.ZookeeperSetACL {
		return fmt.Errorf("the other nodes refuse this broker's login to the ensemble: %w", err)
	}
	if err != nil {
		return nil
	}
	defer c.Close()

	expiry := zksession.NewExpiry(c, n.cfg.Broker.ZookeeperSessionTimeout)
	asking, cancel := context.WithTimeout(ctx, expiry.Limit()+2*peerWaitMax)
	defer cancel()
	adopted, _ := n.adoptChroot(asking, c) // a restored cluster may have one
	if adopted {
		return n.requestAddress(ctx) // again, with a client that has the chroot
	}
	// If the others have ZookeeperSetACL and this node lacks their login, their quorum ports would refuse this one
	// without saying why.
	if _, _, err := c.Children(asking, zklayout.BrokerIDsPath); errors.Is(err, zk.ErrNoAuth) && n.fresh {
		return zksession.ExplainNoAuth(err)
	}
	// Probe finds out which ACL the request's znode needs.
	if n.cfg.Broker.Znodes.Probe(asking, c) != nil {
		return nil
	}
	return n.awaitNewAddress(asking, c, expiry)
}

// otherServers returns the configuration of a client that connects to the other nodes with the broker's login.
func (n *Node) otherServers() zk.ClientConfig {
	cfg := n.cfg.Broker.Zookeeper
	cfg.Network = n.cfg.Network
	cfg.TLS = n.cfg.TLS
	cfg.Logger = slog.New(slog.DiscardHandler) // the other nodes need not be running
	cfg.OnState = nil
	cfg.Servers = nil
	for _, s := range n.cfg.Server.Servers {
		if s.ID != n.cfg.Server.ID {
			cfg.Servers = append(cfg.Servers, s.Client)
		}
	}
	return cfg
}

// awaitNewAddress creates the znode with the request, and waits until the ensemble no longer has this node at another
// address, or ctx ends. expiry tells when the session of this node's former process must have ended.
func (n *Node) awaitNewAddress(ctx context.Context, c *zk.Client, expiry *zksession.Expiry) error {
	own := n.ownServerSpec()
	requestPath := path.Join(nodesPath, fmt.Sprint(own.ID))
	for {
		members, _, err := c.Config(ctx)
		stored, isMember := memberOf(members, own.ID)
		if err != nil || !isMember || stored.Peer == own.Peer {
			return nil // also when ctx has ended
		}
		if !n.fresh && n.movesMajority(members) {
			n.log.Warn("a cluster serves at addresses that this node does not list: it stays out, and waits for a majority with its own list", "held at", stored.Peer,
				"cure", "give this node the cluster's list of hosts, or restart a majority with the new list")
			return nil
		}

		// A registration that outlives the former process's session belongs to another running node.
		overdue := expiry.Overdue(ctx)
		_, _, err = c.Get(ctx, zklayout.BrokerPath(n.cfg.ID))
		stillRegistered := err == nil
		if overdue && stillRegistered {
			return fmt.Errorf("another node runs under this id, at %s", stored.Peer)
		}

		_, err = c.Create(ctx, requestPath, []byte(own.String()), zk.Ephemeral, n.cfg.Broker.Znodes.ACL(nodesPath)...)
		if errors.Is(err, zk.ErrNoAuth) {
			return zksession.ExplainNoAuth(err)
		}
		if err == nil { // in later rounds the znode exists
			n.log.Info("asking the cluster to take this node's new address", "from", stored.Peer, "to", own.Peer)
		}
		_ = retry.Sleep(ctx, nodeTick)
	}
}

// movesMajority reports whether this node lists so many voters at other addresses that the rest are no majority. Then
// the whole cluster is being moved or copied to new hosts, and this node must not rejoin the one at the old hosts.
func (n *Node) movesMajority(members zk.Membership) bool {
	voters, moved := 0, 0
	for _, s := range members.Servers {
		given, listed := memberOf(zk.Membership{Servers: n.cfg.Server.Servers}, s.ID)
		voters += oneIf(!s.Observer)
		moved += oneIf(!s.Observer && listed && given.Peer != s.Peer)
	}
	unmoved := voters - moved
	return 2*unmoved <= voters
}

// readdress changes the address of a member that is down, if a new node with its id has asked for that.
func (n *Node) readdress(ctx context.Context, members zk.Membership) error {
	if len(n.cfg.Voters) > 0 {
		return n.readdressFromVoters(ctx, members)
	}
	names, _, listErr := n.superClient.Children(ctx, nodesPath)
	for _, name := range names {
		id, _ := strconv.ParseInt(name, 10, 32)
		stored, isMember := memberOf(members, id)
		if !isMember {
			continue
		}
		data, _, _ := n.superClient.Get(ctx, path.Join(nodesPath, name))
		requested, err := zk.ParseServerSpec(id, string(data))
		if err != nil || sameAddresses(stored, requested) || isRegistered(n.Broker.View().Image(), int32(id)) {
			continue
		}
		requested.Observer = stored.Observer
		return n.reconfigure(ctx, members, requested)
	}
	return listErr
}
