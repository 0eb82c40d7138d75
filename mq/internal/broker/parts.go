package broker

import (
	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/mq/internal/api"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/admin"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/grouphost"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/txnhost"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// These methods show the parts of a started broker to its cluster or node, to the metrics, and to the tests.

// Clock returns the broker's source of time.
func (b *Broker) Clock() *clock.Clock { return b.cfg.Clock }

// Config returns the configuration with its defaults. The caller must not change it.
func (b *Broker) Config() *brokercfg.Config { return &b.cfg }

// View returns the metadata and the ZooKeeper session.
func (b *Broker) View() *zksession.View { return b.view }

// Admin returns the part that changes the cluster.
func (b *Broker) Admin() *admin.Admin { return b.admin }

// Dialer returns the part that connects to other brokers.
func (b *Broker) Dialer() *peer.Dialer { return b.dialer }

// Dirs returns the data directories.
func (b *Broker) Dirs() *logdir.Set { return b.dirs }

// ReplicaHost returns the part that runs the replicas.
func (b *Broker) ReplicaHost() *replicahost.Host { return b.replicas }

// Groups returns the group coordinator.
func (b *Broker) Groups() *grouphost.Host { return b.groups }

// Txns returns the transaction coordinator.
func (b *Broker) Txns() *txnhost.Host { return b.txns }

// Server returns the part that serves connections.
func (b *Broker) Server() *api.Server { return b.server }
