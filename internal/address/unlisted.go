package address

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A service may have more replicas than its address lists hosts. With unlisted=client the further ones run no node, and
// are clients of the listed ones. That is not the default, because a misspelled host would then silently leave the
// cluster one node short.

// ErrUnlisted is wrapped by the error of Member on a machine that is none of the hosts.
var ErrUnlisted = errors.New("to make this machine a client of the hosts, add unlisted=client to the address")

// IsUnlistedClient reports whether a node: address makes this machine a client. It refuses a directory with data, which
// shows that the machine was meant to be a node.
func (a Address) IsUnlistedClient() (bool, error) {
	if !a.Node.UnlistedClient {
		return false, nil
	}
	if _, err := a.Node.ownID(os.Hostname); !errors.Is(err, ErrUnlisted) {
		return false, nil // Member reports any other error
	}

	names := clusterdir.Names(vfs.OS, a.Dir)
	if i := slices.IndexFunc(names, clusterdir.IsMember); i >= 0 {
		return false, fmt.Errorf("%s has the data of a node (%s), but this machine is none of the hosts %v: "+
			"list it at its former place, or move the data away if it is to be their client", a.Dir, names[i], a.Node.Hosts)
	}
	return true, nil
}

// isListed reports whether id is the place of a host.
func (n *Node) isListed(id int) bool { return id <= len(n.Hosts) && n.Hosts[id-1].Name != Removed }

func (n *Node) unlistedIDError() error {
	return fmt.Errorf("id=%d is the place of none of the %d hosts: %w", n.ID, len(n.Hosts), ErrUnlisted)
}
