package znodeacl

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/zk"
)

// A znode is "closed" if it has the brokers' ACL, and "open" if everybody may write it. A cluster is closed if
// /brokers/ids is. An open cluster stays open until every broker has a login to ZooKeeper, since closing it would lock
// the others out (close.go).
//
// A node is a broker that runs with its own ZooKeeper server. Any other broker is standalone.

// Policy decides which ACL a broker gives its znodes. A nil Policy leaves them open. It is safe for concurrent use.
type Policy struct {
	chroot atomic.Pointer[string]
	// owners are the identities of a node's broker, which alone may read and write. It is empty for a standalone
	// broker, which follows Kafka: the session's identities may write, and everybody may read the znodes without
	// passwords.
	owners []zk.ID

	awaitsLogins atomic.Bool            // set by Probe in an open cluster; cleared once all brokers have a login
	whyOpen      atomic.Pointer[string] // why znodes are open; nil if none is known to be
}

// New returns the policy of a broker whose ZooKeeper client has this chroot. A node passes the identities of its
// broker's login as owners.
func New(chroot string, owners ...zk.ID) *Policy {
	p := &Policy{owners: owners}
	p.SetChroot(chroot)
	return p
}

// SetChroot is for a node that learns its chroot from its ensemble.
func (p *Policy) SetChroot(chroot string) {
	if p != nil {
		p.chroot.Store(new(strings.TrimSuffix(chroot, "/")))
	}
}

func (p *Policy) isNode() bool { return len(p.owners) > 0 }

// ACL returns the ACL for a znode that is about to be created; nil is open to all.
func (p *Policy) ACL(path string) []zk.ACL {
	switch {
	case p == nil:
		return nil
	case !p.awaitsLogins.Load():
		return p.closedACL(path)
	case zklayout.ParsePath(path).Kind == zklayout.KindBroker:
		// Even in an open cluster the registration is closed: its ACL shows this broker's login to the others.
		return append(p.ownersACL(), zk.WorldACL(zk.PermRead))
	}
	return nil
}

// closedACL returns a znode's ACL in a closed cluster, or nil if the znode stays open even there.
func (p *Policy) closedACL(path string) []zk.ACL {
	switch {
	case p.isNode() || holdsPasswords(path):
		return p.ownersACL()
	case strings.HasPrefix(path, consumersPath+"/"):
		return nil
	}
	return append(p.ownersACL(), zk.WorldACL(zk.PermRead))
}

func (p *Policy) ownersACL() (list []zk.ACL) {
	if !p.isNode() {
		return []zk.ACL{zk.AuthACL(zk.PermAll)}
	}
	for _, id := range p.owners {
		list = append(list, zk.ACL{Perms: zk.PermAll, ID: id})
	}
	return list
}

// isClosed reports whether a znode with this ACL needs no change. A standalone broker keeps the permissions that an
// operator has granted to named identities.
func (p *Policy) isClosed(path string, list []zk.ACL) bool {
	want := p.closedACL(path)
	if p.isNode() {
		return len(list) == len(want) && !slices.ContainsFunc(want, func(a zk.ACL) bool { return !slices.Contains(list, a) })
	}
	return worldPerms(list)&^worldPerms(want) == 0 // the world has no permission beyond the wanted ones
}

var world = zk.WorldACL(0).ID

func worldPerms(list []zk.ACL) (perms zk.Perm) {
	for _, a := range list {
		if a.ID == world {
			perms |= a.Perms
		}
	}
	return perms
}

func worldWrites(list []zk.ACL) bool { return worldPerms(list)&^zk.PermRead != 0 }

// Probe checks whether the cluster is closed. Call it for each new session, before calling ACL.
func (p *Policy) Probe(ctx context.Context, c *zk.Client) error {
	if p == nil {
		return nil
	}
	if err := c.Sync(ctx, "/"); err != nil {
		return err
	}
	list, _, err := c.ACL(ctx, zklayout.BrokerIDsPath)
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		return err
	}
	open := worldWrites(list)
	wasOpen := p.awaitsLogins.Swap(open)
	if open && !wasOpen {
		p.whyOpen.Store(new("they are secured once all brokers run with ZookeeperSetACL (zookeeper.set.acl) and the same login"))
	}
	return nil
}

// WhyOpen explains why other clients of the ensemble may have access to the brokers' znodes. It returns "" if they have
// none.
func (p *Policy) WhyOpen() string {
	if p == nil {
		return "give all brokers a login to the ensemble, and set ZookeeperSetACL (zookeeper.set.acl)"
	}
	if why := p.whyOpen.Load(); why != nil {
		return *why
	}
	return ""
}

// MayWrite implements zk.Config.MayWrite for a node. It is needed because the root stays open for the znodes of
// applications, so no ACL stops an application from creating or deleting /controller, changing the root's ACL, or
// setting a quota on /brokers.
func (p *Policy) MayWrite(who []zk.ID, perm zk.Perm, path string) bool {
	if p.awaitsLogins.Load() || slices.ContainsFunc(who, func(id zk.ID) bool { return slices.Contains(p.owners, id) }) {
		return true
	}
	if path == "/" {
		return perm != zk.PermAdmin
	}
	// A quota on /x is set by writing /zookeeper/quota/x/zookeeper_limits.
	if quota, isQuota := strings.CutPrefix(path, "/zookeeper/quota"); isQuota {
		limited, setsLimit := strings.CutSuffix(quota, "/zookeeper_limits")
		return !setsLimit || !p.belongsToBrokers(limited)
	}
	return !p.belongsToBrokers(path)
}

// belongsToBrokers reports whether an absolute path is one of the brokers' znodes, their chroot, or an ancestor of it.
func (p *Policy) belongsToBrokers(path string) bool {
	chroot := *p.chroot.Load()
	if within(chroot, path) { // path is the chroot or an ancestor
		return true
	}
	path, inChroot := strings.CutPrefix(path, chroot)
	if !inChroot {
		return false
	}
	return slices.Contains(sharedParents, path) || slices.ContainsFunc(ownedSubtrees, func(root string) bool { return within(path, root) })
}

// consumersPath is where consumers older than Kafka 0.9 write their own znodes. Only nodes close its descendants.
const consumersPath = "/consumers"

// sharedParents are znodes of the brokers whose names applications commonly use too. Their children belong to the
// brokers only if they are in ownedSubtrees.
var sharedParents = []string{"/config", "/admin", "/cluster"}

// ownedSubtrees are the znodes that belong to the brokers together with all their descendants.
var ownedSubtrees = findRoots()

// findRoots reduces each of the brokers' paths to its top-level znode, except for the paths below sharedParents.
func findRoots() (roots []string) {
	single := []string{
		zklayout.ControllerPath, zklayout.ControllerEpochPath, zklayout.ClusterIDPath, zklayout.NodesPath, zklayout.ClocksPath,
		zklayout.ProducerIDPath, zklayout.FeaturePath,
	}
	for _, path := range slices.Concat(acl.Parents(), zklayout.RootPaths(), single) {
		if slices.Contains(sharedParents, path) {
			continue
		}
		top, _, _ := strings.Cut(path[1:], "/")
		root := "/" + top
		if slices.Contains(sharedParents, root) {
			root = path // /config/topics is the brokers', but not all of /config
		}
		if !slices.Contains(roots, root) {
			roots = append(roots, root)
		}
	}
	return roots
}

// within reports whether path is root or lies below it.
func within(path, root string) bool {
	rest, ok := strings.CutPrefix(path, root)
	return ok && (rest == "" || rest[0] == '/')
}

// holdsPasswords reports whether a znode may hold credentials, and so must not be world-readable.
func holdsPasswords(path string) bool {
	return within(path, zklayout.BrokerConfigsPath) || within(path, zklayout.UserConfigsPath)
}
