package address

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/internal/storage/opendir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A node is a broker and a ZooKeeper server in one process. An address with the scheme "node:" lists the hosts of all
// nodes, and a node's id is its position in that list. The nodes derive their TLS keys from a shared secret.

// OwnSecretFile is the file in a node's directory that holds a generated secret, if the address names no secret-file.
const OwnSecretFile = "secret"

// Member is what a node: address means on this machine.
type Member struct {
	ID     int
	Listen string // the host to listen at
	TLS    *tls.Config
}

// Member finds this machine among the hosts of a node: address, checks that the directory is that node's, and loads the
// secret. If the address names no secret, Member keeps one in the directory. It resolves no name.
func (a Address) Member() (Member, error) {
	id, err := a.Node.ownID(os.Hostname)
	if err != nil {
		return Member{}, err
	}
	// In a world-writable directory, another user could have planted the node's files.
	if err := opendir.Check(vfs.OS, a.Dir, a.isOwnName); err != nil {
		return Member{}, err
	}
	if err := a.checkDir(id); err != nil {
		return Member{}, err
	}

	file := a.SecretFile
	if file == "" {
		file = filepath.Join(a.Dir, OwnSecretFile)
		if err := secret.Keep(file); err != nil {
			return Member{}, fmt.Errorf("keeping a secret in the directory: %w", err)
		}
	}
	own := a.Node.Hosts[id-1]
	secure, err := secret.TLS(file, own.Name)
	if err != nil {
		return Member{}, err
	}
	return Member{ID: id, Listen: a.Node.listenHost(own), TLS: secure}, nil
}

// isOwnName reports whether the node would trust a file of this name in its directory.
func (a Address) isOwnName(name string) bool {
	return clusterdir.IsOwnName(name) || (name == OwnSecretFile && a.SecretFile == "")
}

// ownID returns n.ID if it is set, or else the position, from 1, of the only entry with the machine's host name.
func (n *Node) ownID(hostname func() (string, error)) (int, error) {
	if n.ID != 0 && !n.isListed(n.ID) {
		return 0, n.unlistedIDError()
	}
	if n.ID != 0 {
		return n.ID, nil
	}
	const cure = "add id=N to the address, with this machine's place among the hosts, from 1"
	machine, err := hostname()
	if err != nil {
		return 0, fmt.Errorf("this machine's host name is unknown (%w): %s", err, cure)
	}

	var fitting []int
	for i, h := range n.Hosts {
		if h.isMachine(machine) {
			fitting = append(fitting, i+1)
		}
	}
	if len(fitting) == 0 {
		return 0, fmt.Errorf("none of the hosts %v has this machine's host name %q. If it is one of them under another name, %s. Otherwise, %w",
			n.Hosts, machine, cure, ErrUnlisted)
	}
	if len(fitting) > 1 {
		return 0, fmt.Errorf("the hosts at the places %v all have this machine's host name %q: %s", fitting, machine, cure)
	}
	return fitting[0], nil
}

// isMachine reports whether the entry names the machine. A short name matches a qualified one: "a" and "a.example.com".
func (h Host) isMachine(machine string) bool {
	if h.isIP() || h.Name == Removed { // Removed is a placeholder that keeps the later nodes' ids
		return false
	}
	entry := strings.ToLower(strings.TrimSuffix(h.Name, ".")) + "."
	machine = strings.ToLower(strings.TrimSuffix(machine, ".")) + "."
	return strings.HasPrefix(entry, machine) || strings.HasPrefix(machine, entry)
}

func (h Host) isIP() bool { return net.ParseIP(h.Name) != nil }

// listenHost returns the host that the node with the entry own binds. For a DNS name that is all interfaces, because
// the name may not resolve yet, or may resolve to loopback on its own machine. A custom network may have no interfaces,
// so it gets the name that the others dial.
func (n *Node) listenHost(own Host) string {
	if n.Listen != "" {
		return n.Listen
	}
	if n.CustomNetwork || own.isIP() || loopback.IsHost(own.Name) {
		return own.Name
	}
	return "0.0.0.0"
}

// CheckNetwork compares the option network=custom with whether the program has set ClientConfig.Network. It refuses the
// option without a Network, and warns of a Network without the option.
func (n *Node) CheckNetwork(hasNetwork bool, log *slog.Logger) error {
	if n.CustomNetwork && !hasNetwork {
		return errors.New("the address has network=custom, but ClientConfig.Network is nil: pass one to OpenWith, or leave the option out for TCP")
	}
	if hasNetwork && !n.CustomNetwork {
		log.Warn("ClientConfig.Network is not used, and this process uses TCP", "cure", "add network=custom to the address")
	}
	return nil
}

// checkDir returns an error if the data directory belongs to a node other than id, or to a member of a larger cluster
// although the address has only one host. Node N keeps its ZooKeeper server's data in the subdirectory zk-N.
func (a Address) checkDir(id int) error {
	names := clusterdir.Names(vfs.OS, a.Dir)
	brokers, servers := clusterdir.Members(names) // how many of each have a subdirectory
	if servers == 0 {
		return nil
	}
	owner := owningNode(names)

	// Any node but the first has peers. For node 1, its server's stored list of voters tells.
	hasPeers := owner > 1 || (servers == 1 && clusterdir.Voters(vfs.OS, filepath.Join(a.Dir, clusterdir.Server.Name(1))) > 1)
	if hasPeers && len(a.Node.Hosts) == 1 {
		return fmt.Errorf("%s belongs to node %d of several: write hosts= with all nodes, and secret-file=", a.Dir, owner)
	}
	if owner == id {
		return nil
	}

	serverDir := filepath.Join(a.Dir, clusterdir.Server.Name(int64(owner)))
	if brokers == 0 && servers == 1 && hasOnlyWaited(serverDir) {
		return fmt.Errorf("%s is left from a start as node %d (id=%[2]d) that only waited for the others: "+
			"to make this machine node %d, move it away", serverDir, owner, id)
	}
	return fmt.Errorf("%s has the data of node %d, and the address makes this machine node %d: list this machine at place %[2]d "+
		"among the hosts on every node (id=%[2]d), or name an empty directory", a.Dir, owner, id)
}

// owningNode returns the id of the node whose data directory has these entries.
func owningNode(names []string) int {
	if slices.Contains(names, clusterdir.Server.Name(1)) {
		return 1 // a cluster in one process has zk-1 to zk-N, and counts as node 1
	}
	return clusterdir.SizeOf(names).Servers // the highest N of a zk-N
}

// hasOnlyWaited reports whether a server has never joined a quorum: its directory has neither the epochs that a leader
// gives it, nor a snapshot. The result only chooses the wording of an error.
func hasOnlyWaited(serverDir string) bool {
	names, err := vfs.OS.ReadDir(serverDir)
	isHistory := func(name string) bool {
		return name == "epochs" || strings.HasPrefix(name, "snapshot.")
	}
	return err == nil && !slices.ContainsFunc(names, isHistory)
}
