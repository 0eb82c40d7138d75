package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/zk"
)

// A starting node may be new, may have lost its disk, or may have a new address. It must neither begin a second cluster
// nor take the place of a node that runs.
//
// A node without data, called fresh, first checks that its start does no harm (checkStart). Every node waits for a
// leader (awaitEnsemble), and becomes a member at its current address (becomeMember). If the ensemble has moved, the
// node also waits until the brokers at the former addresses are no longer registered (awaitFormerBrokers).

// peerWaitMax is how long a start waits for other nodes that may be down. It is longer than a server's pause between
// two dials.
const peerWaitMax = 1500 * time.Millisecond

func (n *Node) ownServerSpec() zk.ServerSpec {
	return n.hosts[slices.IndexFunc(n.hosts, n.cfg.isOwn)].spec()
}

// memberOf returns a server's entry in the ensemble's configuration.
func memberOf(m zk.Membership, id int64) (zk.ServerSpec, bool) {
	if i := slices.IndexFunc(m.Servers, func(s zk.ServerSpec) bool { return s.ID == id }); i >= 0 {
		return m.Servers[i], true
	}
	return zk.ServerSpec{}, false
}

func sameAddresses(a, b zk.ServerSpec) bool { return a.Peer == b.Peer && a.Client == b.Client }

// checkStart finds what would make an empty node's start fail or do harm, before the node becomes a member of anything.
func (n *Node) checkStart(ctx context.Context, fresh bool) error {
	if !fresh {
		return nil
	}
	network := cmp.Or[brokercfg.Network](n.cfg.Network, &brokercfg.TCPNetwork{})
	l, err := network.Listen(ctx, "tcp", n.cfg.Broker.Listeners[0].Address)
	if err != nil {
		return err
	}
	_ = l.Close()
	if len(n.hosts) > 1 {
		return n.requestAddress(ctx, true)
	}
	return n.checkAlone(ctx, network)
}

// checkAlone listens for other servers. The first node of a cluster that has grown may have lost its disk while its
// configuration still lists only itself. It would then begin a second cluster at an address that clients know.
func (n *Node) checkAlone(ctx context.Context, network brokercfg.Network) error {
	l, err := network.Listen(ctx, "tcp", n.cfg.Server.PeerListen)
	if err != nil {
		return err
	}
	// Accept fails before Close has freed the address, which the server needs next. So a second call must wait.
	closeListener := sync.OnceFunc(func() { _ = l.Close() })
	defer closeListener()
	bounded, cancel := context.WithTimeout(ctx, peerWaitMax)
	defer cancel()
	context.AfterFunc(bounded, closeListener)
	for {
		c, err := l.Accept()
		if err != nil {
			return ctx.Err()
		}
		_ = c.SetReadDeadline(time.Now().Add(nodeTick))
		received, _ := c.Read(make([]byte, 1)) // a port probe sends nothing
		_ = c.Close()
		if received > 0 {
			return fmt.Errorf("it has no data and lists only itself, but another node (%s) looks for it: list all hosts", c.RemoteAddr())
		}
	}
}

// awaitEnsemble waits until the server has a leader.
func (n *Node) awaitEnsemble(ctx context.Context, fresh bool) error {
	for {
		bounded, cancel := context.WithTimeout(ctx, peerWaitMax)
		err := n.Server.Ready(bounded)
		cancel()
		if err == nil || n.Server.Err() != nil {
			return err
		}
		if ctx.Err() != nil {
			return fmt.Errorf("waiting for the other nodes: %w: %v", ctx.Err(), n.Server.Health())
		}
		if len(n.hosts) == 1 {
			continue
		}
		if err := n.requestAddress(ctx, fresh); err != nil {
			return err
		}
	}
}

// requestAddress asks the other nodes, if they serve, to look for this node at its current address. Servers reach a
// member only at its configured address, so the node has to ask as a client. It fails if another node runs under the
// same id, or if a fresh node lacks the brokers' login.
func (n *Node) requestAddress(ctx context.Context, fresh bool) error {
	if len(n.cfg.Voters) > 0 {
		return nil // such nodes have no port for clients; the controller's node takes the address from its own list
	}

	own := n.ownServerSpec()
	cfg := n.cfg.Broker.Zookeeper
	cfg.Network = n.cfg.Network
	cfg.TLS = n.cfg.TLS
	cfg.Logger = slog.New(slog.DiscardHandler) // the other nodes need not be running
	cfg.OnState = nil
	cfg.Servers = nil
	for _, s := range n.cfg.Server.Servers {
		if s.ID != own.ID {
			cfg.Servers = append(cfg.Servers, s.Client)
		}
	}

	connecting, cancel := context.WithTimeout(ctx, 2*nodeTick)
	defer cancel()
	c, err := zk.Connect(connecting, cfg)
	if errors.Is(err, zk.ErrAuthFailed) && fresh && n.cfg.Broker.ZookeeperSetACL {
		return fmt.Errorf("the other nodes refuse this broker's login to the ensemble: %w", err)
	}
	if err != nil {
		return nil
	}
	defer c.Close()

	expiry := zksession.NewExpiry(c, n.cfg.Broker.ZookeeperSessionTimeout)
	asking, cancel := context.WithTimeout(ctx, expiry.Limit()+2*peerWaitMax)
	defer cancel()
	if found, _ := n.findChroot(asking, c); found { // after an error the next call fails too
		return n.requestAddress(ctx, fresh)
	}
	// If the others have ZookeeperSetACL and this node lacks their login, their quorum ports would refuse this one
	// without saying why.
	if _, _, err := c.Children(asking, zklayout.BrokerIDsPath); errors.Is(err, zk.ErrNoAuth) && fresh {
		return zksession.ExplainNoAuth(err)
	}
	if n.cfg.Broker.Znodes.Probe(asking, c) != nil {
		return nil
	}

	for ; ; _ = retry.Sleep(asking, nodeTick) {
		members, _, err := c.Config(asking)
		was, ok := memberOf(members, own.ID)
		if err != nil || !ok || was.Peer == own.Peer {
			return nil
		}
		if !fresh && n.movesMajority(members) {
			n.log.Warn("a cluster serves at addresses that this node does not list: it stays out, and waits for a majority with its own list", "held at", was.Peer,
				"cure", "give this node the cluster's list of hosts, or restart a majority with the new list")
			return nil
		}
		overdue := expiry.Overdue(asking)
		if _, _, err := c.Get(asking, zklayout.BrokerPath(n.cfg.ID)); err == nil && overdue {
			return fmt.Errorf("another node runs under this id, at %s", was.Peer)
		}
		_, err = c.Create(asking, path.Join(nodesPath, fmt.Sprint(own.ID)), []byte(own.String()), zk.Ephemeral, n.cfg.Broker.Znodes.ACL(nodesPath)...)
		if err == nil {
			n.log.Info("asking the cluster to take this node's new address", "from", was.Peer, "to", own.Peer)
		} else if errors.Is(err, zk.ErrNoAuth) {
			return zksession.ExplainNoAuth(err)
		}
	}
}

// movesMajority reports whether this node lists so many voters at other addresses that the rest are no majority. Then
// it is part of a move, or of a copy, and must not take a place in the cluster that it has left.
func (n *Node) movesMajority(members zk.Membership) bool {
	voters, moved := 0, 0
	for _, s := range members.Servers {
		given, listed := memberOf(zk.Membership{Servers: n.cfg.Server.Servers}, s.ID)
		voters = voters + oneIf(!s.Observer)
		moved = moved + oneIf(!s.Observer && listed && given.Peer != s.Peer)
	}
	return 2*(voters-moved) <= voters
}

// warnOfUnlisted warns of the voters that the configuration does not list, except those in warned. It returns all
// unlisted voters.
func (n *Node) warnOfUnlisted(warned []int64) (unlisted []int64) {
	for _, s := range n.Server.Membership().Servers {
		if _, listed := memberOf(zk.Membership{Servers: n.cfg.Server.Servers}, s.ID); listed || s.Observer {
			continue
		}
		unlisted = append(unlisted, s.ID)
		if !slices.Contains(warned, s.ID) {
			n.log.Warn("a node that is not among the hosts still has a vote, and counts for the majority: list it, or remove it with vivarium remove-node (Client.RemoveNode)",
				"voter", s.ID, "address", s.Peer)
		}
	}
	return unlisted
}

// awaitFormerBrokers waits for the end of the registrations from before the ensemble's last move. In a copy they name
// the original's brokers, from which this node's broker would fetch, and to which it would send its clients.
func (n *Node) awaitFormerBrokers(ctx context.Context) error {
	movedAt := n.Server.Status().MovedAt
	defer zksession.WarnOfFormerSession(n.log)()

	var expiry *zksession.Expiry
	for logged := false; movedAt != 0; _ = retry.Sleep(ctx, nodeTick) {
		former := false
		err := n.asSuperUser(ctx, func(ctx context.Context, _ zk.Membership) (err error) {
			if expiry == nil {
				expiry = zksession.NewExpiry(n.superClient, n.cfg.Broker.ZookeeperSessionTimeout)
			}
			if !expiry.Overdue(ctx) { // a registration that lasts longer belongs to a broker that has moved too
				former, err = n.registeredBefore(ctx, movedAt)
			}
			return err
		})
		stopped := func() bool { return n.Server.Err() != nil || ctx.Err() != nil }
		switch err = cmp.Or(n.Server.Err(), ctx.Err(), err); {
		case err == nil && !former:
			return nil
		case err == nil && !logged:
			logged = true
			n.log.Info("waiting for the sessions of the brokers at the former addresses to end")
		case err != nil && (!isRetriable(err) || stopped()):
			return fmt.Errorf("waiting for the sessions of the brokers at the former addresses to end: %w", err)
		case err != nil:
			expiry = nil // its session may be gone
		}
	}
	return nil
}

// registeredBefore reports whether a broker's registration is older than a zxid.
func (n *Node) registeredBefore(ctx context.Context, zxid int64) (bool, error) {
	names, _, err := n.superClient.Children(ctx, zklayout.BrokerIDsPath)
	for _, name := range names {
		_, st, err := n.superClient.Get(ctx, path.Join(zklayout.BrokerIDsPath, name))
		if !errors.Is(err, zk.ErrNoNode) && (err != nil || st.Czxid < zxid) {
			return true, err
		}
	}
	if errors.Is(err, zk.ErrNoNode) {
		err = nil
	}
	return false, err
}

// becomeMember makes the node a member at its current address. A new member is an observer, on which no quorum depends,
// until grow gives it a vote.
func (n *Node) becomeMember(ctx context.Context, fresh bool) error {
	var lastErr atomic.Pointer[error]
	lastErr.Store(new(os.ErrDeadlineExceeded)) // the first attempt may block
	defer retry.WhileWaiting(func(waited time.Duration) {
		n.log.Warn("the node waits to become a member", "for", waited, "err", *lastErr.Load(),
			"cure", "check that the other nodes run, that their disks work, and that they reach this one")
	})()

	for ; ; _ = retry.Sleep(ctx, zksession.RetryPause) {
		err := n.asSuperUser(ctx, func(ctx context.Context, members zk.Membership) error {
			if found, err := n.findChroot(ctx, n.superClient); err != nil || found {
				n.superClient.Abandon()
				return cmp.Or[error](err, zk.ErrSessionMoved) // the next session has the chroot
			}
			if err := n.cfg.Broker.Znodes.Probe(ctx, n.superClient); err != nil {
				return err
			}
			if _, err := n.readNodesZnode(ctx, members); err != nil {
				return err
			}
			own := n.ownServerSpec()
			was, member := memberOf(members, own.ID)
			if err := n.refuseIfRemoved(ctx, member, fresh); err != nil {
				return err
			}
			if member && !fresh && len(members.Servers) == 1 { // the ensemble has ended with the former broker
				zksession.DropRegistration(ctx, n.superClient, "", n.cfg.ID, func(zk.Stat) bool { return true })
			}
			if member && sameAddresses(was, own) {
				return nil
			}
			own.Observer = !member || was.Observer
			return n.reconfigure(ctx, members, own)
		})
		if err == nil {
			return nil
		}
		if err = cmp.Or(n.Server.Err(), ctx.Err(), err); !isRetriable(err) || n.Server.Err() != nil || ctx.Err() != nil {
			return fmt.Errorf("joining the ensemble: %w", err)
		}
		lastErr.Store(&err)
	}
}

// findChroot adopts the chroot of a restored cluster if the node has none configured. If it returns true, the caller
// must replace z by a client with that chroot. Only the node's start calls it.
func (n *Node) findChroot(ctx context.Context, z *zk.Client) (found bool, _ error) {
	b := &n.cfg.Broker
	if b.Zookeeper.Chroot != "" {
		return false, nil
	}
	chroot, err := zksession.RestoredChroot(ctx, z)
	b.Zookeeper.Chroot = chroot
	if chroot != "" {
		b.Znodes.SetChroot(chroot)
	}
	return chroot != "", err
}
