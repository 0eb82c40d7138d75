package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/pause"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/internal/storage/opendir"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// A node starts in these steps:
//
//  1. It starts its ZooKeeper server, and waits until the ensemble has a leader.
//  2. It becomes a member of the ensemble at its current address (join.go).
//  3. It starts its broker, and then the loop that adds and removes nodes (maintain.go).

// Node implements mq.Node, except for its clients: a server of an ensemble, and a broker on it.
//
// It runs two goroutines: maintain and stopOnFailure.
type Node struct {
	Server *zk.Server
	Broker *broker.Broker

	cfg   Config
	hosts []nodeHost // the parsed Hosts or Voters, this node included
	log   *slog.Logger
	// fresh says that the node's broker had never run on its directory before this start.
	fresh bool
	// superClient is a session that may reconfigure the ensemble. Only start uses it, and after that only maintain. Its
	// password never leaves the process.
	superClient *zk.Client
	password    string
	// settledSize is the number of nodes to which the cluster has finished growing, as last read from nodesPath.
	settledSize atomic.Int64
	// departures has the nodes that are being removed or were removed, as last read.
	departures atomic.Pointer[departures]
	// serving is set once the fields Server and Broker may be read. Requests can arrive earlier.
	serving atomic.Bool
	// secondBrokerSeenAt is when this node first saw a second broker. Only maintain uses it.
	secondBrokerSeenAt time.Time

	ctx     context.Context // ends when the node begins to end
	cancel  context.CancelCauseFunc
	wg      sync.WaitGroup
	once    wake.Once
	ended   chan struct{}
	stopLog func()
}

// Start is mq.StartNode.
func Start(ctx context.Context, cfg Config) (*Node, error) {
	n := &Node{cfg: cfg, password: rand.Text(), ended: make(chan struct{})}
	var err error
	if n.hosts, err = n.cfg.complete(n.password); err != nil {
		return nil, err
	}
	n.cfg.Broker.Owner = brokercfg.Owner{Token: rand.Text(), IsNode: n.isNode, RemoveNode: n.remove, NodeInMemory: n.cfg.Broker.Owner.NodeInMemory}
	if n.cfg.FS == vfs.OS && n.cfg.inOneDir() {
		n.cfg.Broker.Owner.Root = n.cfg.DataDir // the broker names it when it advises a repair
	}
	n.departures.Store(new(departures))
	n.log, n.stopLog = loglimit.Wrap(n.cfg.Logger.With("node", cfg.ID))
	n.ctx, n.cancel = context.WithCancelCause(context.Background())
	// A pause of a lone node's process, as in a debugger, pauses the cluster and must expire nothing. Running is a
	// clock that stands still meanwhile, and Holds says which brokers this node runs.
	if len(n.hosts) == 1 {
		n.cfg.Broker.Owner.Running = pause.Start(rand.Text(), memnet.Pace(n.cfg.Network), n.log)
		n.cfg.Broker.Owner.Holds = func(id int32) bool { return id == n.cfg.Broker.BrokerID }
	}

	if err := n.start(ctx); err != nil {
		_ = n.Close()
		return nil, fmt.Errorf("mq: starting node %d: %w", cfg.ID, err)
	}
	go n.stopOnFailure()
	return n, nil
}

// start starts the parts. If it fails, the caller ends those that have started.
func (n *Node) start(ctx context.Context) error {
	if err := opendir.Check(n.cfg.FS, n.cfg.DataDir, clusterdir.IsOwnName); err != nil {
		return err
	}
	opendir.Warn(n.cfg.FS, n.cfg.DataDir, n.log)

	fresh, err := n.cfg.isFresh()
	if err != nil {
		return err
	}
	n.fresh = fresh
	if fresh { // find a busy port or a wrong list of hosts before the node becomes a member of anything
		if err := n.checkStart(ctx); err != nil {
			return err
		}
	}
	// The directory may be that of an mq.Cluster with several ZooKeeper servers, whose state becomes this one server's.
	if err := n.cfg.mergeServers(ctx); err != nil {
		return err
	}

	if err := n.startServer(ctx); err != nil {
		return err
	}
	n.warnOfMovedVoters()
	warned := n.warnOfUnlistedVoters(nil)
	if err := n.awaitEnsemble(ctx); err != nil {
		return err
	}
	if err := n.becomeMember(ctx); err != nil {
		return err
	}
	n.warnOfUnlistedVoters(warned) // only of further ones, if the leader has brought a newer configuration
	// If the data is a copy, its registrations still name the original's brokers, which this broker must not contact.
	if err := n.awaitFormerBrokers(ctx); err != nil {
		return err
	}

	n.cfg.Broker.BackUpZnodes = n.Server.WriteBackup
	if n.Broker, err = broker.Start(ctx, n.cfg.Broker); err != nil {
		return err
	}
	n.saveMembers(len(n.Server.Membership().Servers)) // tells a later repair which directories should exist
	n.serving.Store(true)
	n.wg.Go(n.maintain)

	// Wait for the other brokers: the caller is about to create topics, which get replicas only on registered brokers.
	// A fresh node first gives them longer for their first registration, unless it may have begun without them.
	if fresh && !n.cfg.Server.Bootstrap {
		n.awaitBrokers(ctx, zksession.CallTimeout, hasEverRegistered)
	}
	n.awaitBrokers(ctx, peerWaitMax, isRegistered)
	return ctx.Err()
}

// hasEverRegistered reports whether a broker is or was registered. The image keeps a broker's features after its
// registration has ended.
func hasEverRegistered(img *metadata.Image, id int32) bool { return img.Features[id].Release != 0 }

func isRegistered(img *metadata.Image, id int32) bool { return img.Brokers[id] != nil }

// startServer starts the node's server. A node that is alone begins a new ensemble if it is fresh, or if a repair has
// found its server's files gone.
func (n *Node) startServer(ctx context.Context) (err error) {
	c := &n.cfg
	alone := len(n.hosts) == 1
	lostServerFiles := alone && !n.fresh && logdir.ReadConsent(c.FS, c.Broker.DataDir).NewCluster
	if lostServerFiles {
		if err := n.checkStart(ctx); err != nil {
			return err
		}
	}

	// Bootstrap lets a server without data vote, so an ensemble can begin before all its hosts have started.
	mayBootstrap := alone || c.Server.Bootstrap
	c.Server.Bootstrap = lostServerFiles || (n.fresh && mayBootstrap)
	n.Server, err = zk.StartServer(ctx, c.Server)
	if errors.Is(err, zk.ErrNoState) && len(clusterdir.Listed(c.FS, c.DataDir)) > 0 {
		return fmt.Errorf("%w: restore that directory, or run vivarium repair %s", err, escape.ShellWord(c.DataDir))
	}
	return err
}

// awaitBrokers waits, within a limit, for a controller and for the broker of every voter.
func (n *Node) awaitBrokers(ctx context.Context, limit time.Duration, isPresent func(*metadata.Image, int32) bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_ = n.Broker.View().Await(ctx, func(img *metadata.Image) bool {
		away := func(s zk.ServerSpec) bool { return !s.Observer && !isPresent(img, n.brokerOf(s)) }
		return img.Brokers[img.Controller] != nil && !slices.ContainsFunc(n.Server.Membership().Servers, away)
	})
}

// stopOnFailure ends the whole node when its server or its broker fails, or when the node is removed from the cluster.
func (n *Node) stopOnFailure() {
	select {
	case <-n.ctx.Done():
	case <-n.Server.Done():
	case <-n.Broker.Done():
	}
	if n.ctx.Err() == nil { // the server or the broker has ended by itself
		n.cancel(cmp.Or(n.Server.Err(), n.Broker.Err()))
		_ = n.Close()
	} else if context.Cause(n.ctx) == ErrRemoved {
		ctx, cancel := context.WithTimeout(context.Background(), zksession.CallTimeout)
		defer cancel()
		_ = n.Shutdown(ctx) // a removed node has no replicas, so an error loses nothing
	}
}

// Token returns the token by which a client shows that it ends with the node.
func (n *Node) Token() string { return n.cfg.Broker.Owner.Token }

// brokerOf returns the id of the broker that runs beside a server.
func (n *Node) brokerOf(s zk.ServerSpec) int32 {
	for _, h := range n.hosts {
		if configkeys.ServerID(h.id) == s.ID {
			return h.id
		}
	}
	// The node is not in this node's list. Its broker has the server's id, unless ServerID has wrapped that id around
	// to fit ZooKeeper's range. Features has every broker that has ever registered.
	known := n.Broker.View().Image().Features
	if _, ok := known[int32(s.ID)]; ok {
		return int32(s.ID)
	}
	for _, id := range slices.Sorted(maps.Keys(known)) {
		if configkeys.ServerID(id) == s.ID {
			return id
		}
	}
	return int32(s.ID)
}

// ownListener returns the index of the listener that the node's own clients use. If the nodes are listed in Voters, as
// for KRaft, and not in Hosts, the list has no ports for clients, so that is the inter-broker listener.
func (n *Node) ownListener() int {
	if cfg := n.Broker.Config(); len(n.cfg.Voters) > 0 {
		return slices.IndexFunc(cfg.Listeners, func(l brokercfg.Listener) bool { return l.Name == cfg.InterBrokerListenerName })
	}
	return 0
}

// Seeds returns the addresses of the configured hosts whose brokers are registered in this cluster. It leaves out the
// other hosts: if this cluster is a copy, the original may run there, with the same cluster id.
func (n *Node) Seeds() (seeds []string) {
	if len(n.cfg.Voters) > 0 {
		return []string{n.Broker.Addrs()[n.ownListener()]}
	}
	img := n.Broker.View().Image()
	for _, h := range n.hosts {
		if n.cfg.isOwn(h) || img.Brokers[h.id] != nil {
			seeds = append(seeds, peer.HostPort(h.name, h.kafka))
		}
	}
	return seeds
}

// Access returns what the node uses to reach the Seeds.
func (n *Node) Access() (brokercfg.Network, *tls.Config, *sasl.Login) {
	secure, login := n.Broker.Config().Credentials(n.Broker.Config().Listeners[n.ownListener()].Name)
	return n.cfg.Network, secure, login
}

// Zookeeper returns the configuration by which a client in this process reaches the node's server.
func (n *Node) Zookeeper() zk.ClientConfig {
	return zk.ClientConfig{Servers: []string{brokercfg.OwnServer}, Network: n.cfg.Broker.Zookeeper.Network, Logger: n.cfg.Logger}
}

// Done is closed when the node has ended.
func (n *Node) Done() <-chan struct{} { return n.ended }

// Err is nil until the node has ended, and then says why.
func (n *Node) Err() error {
	select {
	case <-n.ended:
		return context.Cause(n.ctx)
	default:
		return nil
	}
}

// Shutdown ends the broker gracefully, then the server.
func (n *Node) Shutdown(ctx context.Context) error {
	n.cancel(kerr.ErrClosed)
	return errors.Join(n.Broker.Shutdown(ctx), n.Server.Shutdown(ctx), n.Close())
}

// Close ends both abruptly.
func (n *Node) Close() (err error) {
	n.cancel(kerr.ErrClosed)
	n.once.Do(func() {
		if n.Broker != nil {
			err = n.Broker.Close()
		}
		n.wg.Wait()
		if n.superClient != nil {
			n.superClient.Abandon()
		}
		if n.Server != nil {
			err = errors.Join(err, n.Server.Close())
		}
		n.cfg.Broker.Owner.Running.Close()
		n.stopLog()
		close(n.ended)
	})
	return err
}
