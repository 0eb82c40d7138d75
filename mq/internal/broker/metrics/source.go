package metrics

import (
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/broker/listeners"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/admin"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Source is what this package needs of a *broker.Broker. With that type itself, the compiler would instantiate the
// whole server's generic types here once more: see mq/fronts.go.
type Source interface {
	brokerReports
	clusterAccess
	ID() int32
	Err() error
}

// brokerReports supplies the series of one broker.
type brokerReports interface {
	Stats() broker.Stats
	Health() error
	QueuesAtLimit() int
	QueueOutcomes() map[string]share.Outcomes
	Certificates() []listeners.Certificate
}

// clusterAccess lets a scrape find and query the other brokers.
type clusterAccess interface {
	Admin() *admin.Admin
	Config() *brokercfg.Config
	Dialer() *peer.Dialer
	View() *zksession.View
}
