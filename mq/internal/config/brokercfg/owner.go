package brokercfg

import (
	"context"

	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
)

// Owner is what the cluster or node that has started a broker adds to it. It is zero for a broker on its own.
type Owner struct {
	// Token is random, and is shown by the clients that end with the owner. See wire.LifeTag.
	Token string
	// Cluster says that all brokers are in this process.
	Cluster bool
	// Root is the owner's DataDir if that has the files of ZooKeeper too, and vivarium repair can read them.
	Root string
	// OwnNetwork says that the network in memory, and so each client on it, ends with the owner.
	OwnNetwork bool
	// IsNode reports whether a broker, alive or not, belongs to a node that is not being removed. It may be nil.
	IsNode func(id int32) bool
	// RemoveNode and MemoryFull are those of api.Config, and may be nil.
	RemoveNode func(ctx context.Context, id int32) backend.Outcome
	MemoryFull func(bytes int) string
}
