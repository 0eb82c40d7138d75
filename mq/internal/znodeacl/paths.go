package znodeacl

import (
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
)

// consumersPath is where consumers older than Kafka 0.9 write their own znodes. Only nodes close its descendants.
const consumersPath = "/consumers"

// sharedParents are znodes of the brokers whose names applications commonly use too. Their children belong to the
// brokers only if they are in roots.
var sharedParents = []string{"/config", "/admin", "/cluster"}

// roots are the znodes that belong to the brokers together with all their descendants.
var roots = findRoots()

func findRoots() (all []string) {
	single := []string{
		layout.ControllerPath, layout.ControllerEpochPath, layout.ClusterIDPath, layout.NodesPath, layout.ProducerIDPath, layout.FeaturePath,
	}
	for _, path := range slices.Concat(acl.Parents(), layout.RootPaths(), single) {
		top, _, _ := strings.Cut(path[1:], "/")
		switch top = "/" + top; {
		case !slices.Contains(sharedParents, top):
			path = top
		case path == top:
			continue
		}
		if !slices.Contains(all, path) {
			all = append(all, path)
		}
	}
	return all
}

// within reports whether path is root or lies below it.
func within(path, root string) bool {
	rest, ok := strings.CutPrefix(path, root)
	return ok && (rest == "" || rest[0] == '/')
}

// holdsPasswords reports whether a znode may hold credentials, and so must not be world-readable.
func holdsPasswords(path string) bool {
	return within(path, layout.BrokerConfigsPath) || within(path, layout.UserConfigsPath)
}
