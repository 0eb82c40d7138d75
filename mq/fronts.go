package mq

import (
	"context"
	"crypto/tls"
	"net/http"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/broker/metrics"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// Broker, Cluster and Node hold their implementations by the interfaces of this file, to keep importers quick to
// compile. For each package, the compiler compiles again every method of each generic type that the package can reach,
// also through unexported fields and the signatures of methods. A pointer to a server would cost every importer
// seconds, at every edit. So these interfaces name only plain data. Even a field of type sync.Map costs each
// importer half a megabyte. The part "size" of .ci/full watches the result.

// stoppable is a server, or several.
type stoppable interface {
	Shutdown(ctx context.Context) error
	Close() error
}

// monitored is a server that reports its state.
type monitored interface {
	Health() error
	Ready(ctx context.Context) error
	Done() <-chan struct{}
	Err() error
}

// brokerImpl is a brokerAdapter.
type brokerImpl interface {
	stoppable
	monitored
	brokerIdentity
	brokerReports
	Clock() *clock.Clock
}

type brokerIdentity interface {
	ID() int32
	Addr() string
	Addrs() []string
	ClusterID() string
}

type brokerReports interface {
	HealthDetails() []string
	Stats() broker.Stats
	CompactionStats() replicahost.CompactionStats
	Replicas(topic string) ([]replicahost.ReplicaStatus, error)
	metricsHandler() http.Handler
}

type brokerAdapter struct{ *broker.Broker }

func (b brokerAdapter) metricsHandler() http.Handler {
	return metrics.Handler(func() []*broker.Broker { return []*broker.Broker{b.Broker} }, false)
}

// clusterImpl is a clusterAdapter or a nodeAsCluster.
type clusterImpl interface {
	stoppable
	clusterAccess
	clusterParts
	clusterState
	clusterChanges
}

type clusterAccess interface {
	Addrs() []string
	Credentials() (*tls.Config, *sasl.Login)
	Network() brokercfg.Network
}

type clusterParts interface {
	IDs() []int32
	Ensemble() *zk.Ensemble
	Disk(id int32) *vfs.Mem
	runningBroker(id int32) brokerImpl
}

type clusterState interface {
	Settle(ctx context.Context) error
	Leader(topic string, partition int32) int32
	InSync(topic string, partition int32) []int32
	Controller() int32
	metricsHandler() http.Handler
}

type clusterChanges interface {
	Kill(id int32) error
	Stop(ctx context.Context, id int32) error
	Restart(ctx context.Context, id int32) error
	Add(ctx context.Context) (int32, error)
	Remove(ctx context.Context, id int32, drain func() error) error
}

type clusterAdapter struct{ *localcluster.Cluster }

// runningBroker returns nil if the broker does not run.
func (c clusterAdapter) runningBroker(id int32) brokerImpl {
	b := c.Broker(id)
	if b == nil {
		return nil
	}
	return brokerAdapter{b}
}

func (c clusterAdapter) metricsHandler() http.Handler {
	return metrics.Handler(func() (all []*broker.Broker) {
		for _, id := range c.IDs() {
			all = append(all, c.Broker(id))
		}
		return all
	}, true)
}

// nodeImpl is a *node.Node.
type nodeImpl interface {
	stoppable
	monitored
	Seeds() []string
	Access() (brokercfg.Network, *tls.Config, *sasl.Login)
	Zookeeper() zk.ClientConfig
}
