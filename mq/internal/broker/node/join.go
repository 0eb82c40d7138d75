package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/accepting"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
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

// hasServerOf reports whether the ensemble's configuration has the server of a node.
func hasServerOf(m zk.Membership, nodeID int32) bool {
	_, member := memberOf(m, configkeys.ServerID(nodeID))
	return member
}

func sameAddresses(a, b zk.ServerSpec) bool { return a.Peer == b.Peer && a.Client == b.Client }

// checkStart finds what would make a fresh node's start fail or do harm, before the node becomes a member of anything.
func (n *Node) checkStart(ctx context.Context) error {
	network := cmp.Or[brokercfg.Network](n.cfg.Network, &brokercfg.TCPNetwork{})
	// Check that the broker's port is free.
	l, err := network.Listen(ctx, "tcp", n.cfg.Broker.Listeners[0].Address)
	if err != nil {
		return err
	}
	_ = l.Close()
	if len(n.hosts) > 1 {
		// This asks the other nodes to look for this node at its current address. It fails if another node runs under
		// the same id, but not if the others are down.
		return n.requestAddress(ctx)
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
	// Accept fails before Close has freed the address, which the server needs next. OnceFunc makes the deferred call
	// wait for a Close that the timeout has begun.
	closeListener := sync.OnceFunc(func() { _ = l.Close() })
	defer closeListener()
	bounded, cancel := context.WithTimeout(ctx, peerWaitMax)
	defer cancel()
	context.AfterFunc(bounded, closeListener)

	var sought error
	inspect := func(c net.Conn) {
		_ = c.SetReadDeadline(time.Now().Add(nodeTick))
		received, _ := c.Read(make([]byte, 1)) // a port probe sends nothing
		_ = c.Close()
		if received > 0 {
			sought = fmt.Errorf("it has no data and lists only itself, but another node (%s) looks for it: list all hosts", c.RemoteAddr())
			cancel()
		}
	}
	_ = accepting.Loop(bounded, l, inspect, func(err error) { // it ends with the listener
		n.log.Warn("accepting a connection failed", "err", err, "cure", accepting.DescriptorsCure)
	})
	return cmp.Or(sought, ctx.Err())
}

// awaitEnsemble waits until the server has a leader. Meanwhile it keeps telling the other nodes its address.
func (n *Node) awaitEnsemble(ctx context.Context) error {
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
		if err := n.requestAddress(ctx); err != nil {
			return err
		}
	}
}

// becomeMember makes the node a member at its current address. A new member is an observer, on which no quorum depends,
// until grow gives it a vote.
func (n *Node) becomeMember(ctx context.Context) error {
	var lastErr atomic.Pointer[error]
	lastErr.Store(new(os.ErrDeadlineExceeded)) // what the warning says while the first attempt still blocks
	stopWarning := retry.WhileWaiting(func(waited time.Duration) {
		n.log.Warn("the node waits to become a member", "for", waited, "err", *lastErr.Load(),
			"cure", "check that the other nodes run, that their disks work, and that they reach this one")
	})
	defer stopWarning()

	for {
		err := n.asSuperUser(ctx, n.tryBecomeMember)
		if err == nil {
			return nil
		}
		if fatal := n.fatalError(ctx, err); fatal != nil {
			return fmt.Errorf("joining the ensemble: %w", fatal)
		}
		lastErr.Store(&err)
		_ = retry.Sleep(ctx, zksession.RetryPause)
	}
}

// tryBecomeMember is one attempt of becomeMember.
func (n *Node) tryBecomeMember(ctx context.Context, members zk.Membership) error {
	adopted, err := n.adoptChroot(ctx, n.superClient)
	if err != nil || adopted {
		n.superClient.Abandon()
		// ErrSessionMoved only serves as a retriable error. The retry opens a new session, which has the chroot.
		return cmp.Or[error](err, zk.ErrSessionMoved)
	}
	// Find out which ACL new znodes need, since the next step may create one.
	if err := n.cfg.Broker.Znodes.Probe(ctx, n.superClient); err != nil {
		return err
	}
	// This must precede joining: if the znode is missing, it is created with the count of the initial members.
	if _, err := n.readNodesZnode(ctx, members); err != nil {
		return err
	}

	own := n.ownServerSpec()
	stored, member := memberOf(members, own.ID)
	if err := n.refuseIfRemoved(ctx, member); err != nil {
		return err
	}
	// The former broker of a sole node has ended together with its server, so the start need not wait for its session.
	restartsAlone := member && !n.fresh && len(members.Servers) == 1
	if restartsAlone {
		const chroot = "" // superClient applies it
		ownerIsDead := func(zk.Stat) bool { return true }
		zksession.DropRegistration(ctx, n.superClient, chroot, n.cfg.ID, ownerIsDead)
	}

	if member && sameAddresses(stored, own) {
		return nil
	}
	own.Observer = !member || stored.Observer
	return n.reconfigure(ctx, members, own)
}

// adoptChroot adopts the chroot of a restored cluster if the node has none configured. If it returns true, the caller
// must replace z by a client with that chroot. Only the node's start calls it.
func (n *Node) adoptChroot(ctx context.Context, z *zk.Client) (adopted bool, _ error) {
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

// fatalError returns why the start must end after an attempt that returned err, or nil if the start can go on.
func (n *Node) fatalError(ctx context.Context, err error) error {
	if stopped := cmp.Or(n.Server.Err(), ctx.Err()); stopped != nil {
		return stopped
	}
	if err == nil || isRetriable(err) {
		return nil
	}
	return err
}

// awaitFormerBrokers waits for the end of the brokers' registrations from before the ensemble moved to new addresses.
// If the data is a copy, those registrations name the original's brokers. This node's broker would fetch from those
// brokers, and send its clients there.
func (n *Node) awaitFormerBrokers(ctx context.Context) error {
	movedAt := n.Server.Status().MovedAt // a zxid
	if movedAt == 0 {
		return nil
	}
	stopWarning := zksession.WarnOfFormerSession(n.log)
	defer stopWarning()
	logWait := sync.OnceFunc(func() { n.log.Info("waiting for the sessions of the brokers at the former addresses to end") })

	var expiry *zksession.Expiry // tells when a session timeout has passed; asSuperUser must connect first
	for {
		mustWait := false
		err := n.asSuperUser(ctx, func(ctx context.Context, _ zk.Membership) (err error) {
			if expiry == nil {
				expiry = zksession.NewExpiry(n.superClient, n.cfg.Broker.ZookeeperSessionTimeout)
			}
			if expiry.Overdue(ctx) {
				return nil // a registration that outlasts its session timeout belongs to a broker that has moved too
			}
			mustWait, err = n.registeredBefore(ctx, movedAt)
			return err
		})
		if fatal := n.fatalError(ctx, err); fatal != nil {
			return fmt.Errorf("waiting for the sessions of the brokers at the former addresses to end: %w", fatal)
		}

		switch {
		case err != nil:
			expiry = nil // it uses the super user's session, which may be gone
		case mustWait:
			logWait()
		default:
			return nil
		}
		_ = retry.Sleep(ctx, nodeTick)
	}
}

// registeredBefore reports whether any broker's registration is older than a zxid.
func (n *Node) registeredBefore(ctx context.Context, zxid int64) (bool, error) {
	names, _, err := n.superClient.Children(ctx, zklayout.BrokerIDsPath)
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		return false, err
	}
	for _, name := range names {
		_, stat, err := n.superClient.Get(ctx, path.Join(zklayout.BrokerIDsPath, name))
		if errors.Is(err, zk.ErrNoNode) {
			continue
		}
		if err != nil {
			return false, err
		}
		if stat.Czxid < zxid {
			return true, nil
		}
	}
	return false, nil
}

// warnOfUnlistedVoters warns of the voters that the configuration does not list, except those in warned. It returns
// all unlisted voters.
func (n *Node) warnOfUnlistedVoters(warned []int64) (unlisted []int64) {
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
