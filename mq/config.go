package mq

import (
	"crypto/tls"
	"log/slog"
	"maps"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/kafkacfg"
	"github.com/vivarium-go/vivarium/mq/internal/sasl"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// Config configures a Broker. Its fields are named after the keys of Kafka's server.properties, which each comment repeats.
// The zero value of every field is usable and documented; a negative value is an error except where the comment gives it a
// meaning. StartBroker reports every violation at once. Some keys can be changed while the broker runs (Client.AlterBrokerConfigs); what the cluster
// was told so counts before the fields.
type Config struct {
	// BrokerID (broker.id) identifies the broker in its cluster. It must be unique there; 0 is an identity like any other.
	// -1: the id that DataDir was used with, else a new one from 1001 on.
	BrokerID int32
	// Rack (broker.rack) is published with the broker. Where all brokers name one, replicas are spread over racks.
	Rack string

	// Listeners (listeners, advertised.listeners) are the addresses clients and brokers reach this broker at.
	// Empty: one listener named PLAINTEXT on 127.0.0.1, a free port.
	Listeners []Listener
	// Network is where listeners without a network of their own listen, and what this broker dials other brokers over. Nil: TCP.
	Network Network
	// InterBrokerListenerName (inter.broker.listener.name) names the listener of other brokers that replication dials.
	// Empty: the first listener's name.
	InterBrokerListenerName string
	// AllowInsecureNonLoopback permits listeners that other machines reach and that are not secured. Without it such a listener needs TLS, and SASL or
	// required client certificates or an Authorizer that is closed to strangers. Addresses on a Network other than TCP are exempt.
	AllowInsecureNonLoopback bool

	// InterBrokerTLS is what the broker dials the others with, if the listener between brokers has TLS. Nil: that listener's.
	InterBrokerTLS *tls.Config
	// InterBrokerSASL (sasl.mechanism.inter.broker.protocol) is how it logs in there, if that listener has SASL.
	InterBrokerSASL *SASLLogin
	// Authorizer (authorizer.class.name) has requests checked against ACLs. Nil: every client may do everything, and calls about ACLs fail with ErrSecurityDisabled.
	Authorizer *AuthorizerConfig
	// MaxConnectionCreationRate (max.connection.creation.rate) is how many connections are accepted a second; further ones wait. 0: any number.
	MaxConnectionCreationRate int
	// QuotaWindow (quota.window.num less one, times quota.window.size.seconds) is for how long an unused quota adds up, to be used at once. 0: 10 s.
	QuotaWindow time.Duration

	// DataDir (log.dirs) is the directory that holds the partitions. Empty: memory, gone when the broker ends.
	// If everybody may write to it, as to a volume of a container, the broker uses its subdirectory vivarium-broker.
	DataDir string
	// ExtraDataDirs (log.dirs, from the second on) are further directories like DataDir, usually one for each disk. Their order does not
	// matter. A new replica goes to the directory with the fewest, and a directory that fails takes only its own offline: see docs/disks.md.
	// In a Cluster each holds a directory mq-ID for each broker, in memory if the cluster is.
	ExtraDataDirs []string
	// FS is the disk. Nil: the operating system's if DataDir is set, else memory.
	FS vfs.FS

	// Zookeeper (zookeeper.connect) says where the ensemble is: any ZooKeeper 3.6 or later. Its SessionTimeout is overridden by
	// ZookeeperSessionTimeout, its OnState and ReadOnly fields are ignored.
	Zookeeper zk.ClientConfig
	// ZookeeperSessionTimeout (zookeeper.session.timeout.ms) is how long the broker may be silent before the cluster considers
	// it dead. 0: 1 s, for one process; across machines 6-18 s is usual. A broker whose port refuses is replaced sooner (docs/failover.md).
	ZookeeperSessionTimeout time.Duration
	// ZookeeperSetACL (zookeeper.set.acl) lets only clients with this broker's login to the ensemble (SASL, Auth or TLS of
	// Zookeeper) change the brokers' znodes. Others may read them, except for the configurations of brokers and users; on
	// a node they may not. All brokers need the same login. In a running cluster it can be set one broker at a time:
	// when every broker that runs or holds a replica has it, the znodes that exist are closed. See docs/security.md.
	ZookeeperSetACL bool

	// NumPartitions (num.partitions) of topics created without a number of their own. 0: 1.
	NumPartitions int32
	// ClusterPartitionsMax (max.partitions) bounds the partitions of all topics together, while this broker is the controller. 0: 200,000.
	ClusterPartitionsMax int
	// DefaultReplicationFactor (default.replication.factor) of topics created without one. 0: three, or the number of live
	// brokers if fewer.
	DefaultReplicationFactor int16
	// MinInsyncReplicas (min.insync.replicas) is how many replicas must hold a batch sent with acks=all before it is
	// acknowledged. 0: 2 for topics with three replicas or more, else 1.
	MinInsyncReplicas int32
	// AutoCreateTopicsEnable (auto.create.topics.enable) creates topics when a client asks for the metadata of one that does
	// not exist and allows it. False, the zero value, differs from Kafka's default.
	AutoCreateTopicsEnable bool
	// UncleanLeaderElectionEnable (unclean.leader.election.enable) lets a replica outside the in-sync set lead when no other is
	// alive, at the price of acknowledged records. False: the partition waits.
	UncleanLeaderElectionEnable bool

	// ReplicaLagTimeMax (replica.lag.time.max.ms) is how long a live follower may trail before it leaves the in-sync set.
	// 0: 10 s. A broker whose registration vanishes leaves at once, whatever the value.
	ReplicaLagTimeMax time.Duration
	// ReplicaFetchWaitMax (replica.fetch.wait.max.ms) is how long a leader holds a follower's empty fetch. 0: 500 ms.
	ReplicaFetchWaitMax time.Duration
	// ReplicaFetchBytesMax (replica.fetch.max.bytes) is what a follower asks for per partition. 0: 1 MiB.
	ReplicaFetchBytesMax int32
	// ReplicaFetchResponseBytesMax (replica.fetch.response.max.bytes) is what a follower asks for in all. 0: 10 MiB.
	ReplicaFetchResponseBytesMax int32

	// MessageBytesMax (message.max.bytes) bounds one record batch as sent. 0: 1,048,588.
	MessageBytesMax int32
	// LogSegmentBytes (log.segment.bytes) is the size at which a partition's log rolls. 0: 64 MiB. In memory 4 MiB are
	// the most.
	LogSegmentBytes int64
	// LogRetention (log.retention.ms) is how long records are kept. 0: 7 days; negative: for ever.
	LogRetention time.Duration
	// LogRetentionBytes (log.retention.bytes) bounds a partition. 0 or negative: no bound.
	LogRetentionBytes int64
	// LogRetentionCheckInterval (log.retention.check.interval.ms) is how often old records are looked for, besides whenever a
	// partition has grown by a segment. 0: 5 minutes.
	LogRetentionCheckInterval time.Duration
	// LogFlushIntervalMessages (log.flush.interval.messages, topic configuration flush.messages). 0 or 1: a batch is
	// acknowledged when it is synced to disk on every in-sync replica. Greater: when it is in their page caches, as Apache Kafka does.
	LogFlushIntervalMessages int64

	// SocketRequestBytesMax (socket.request.max.bytes) bounds a request frame. 0: 100 MiB.
	SocketRequestBytesMax int32
	// FetchBytesMax (fetch.max.bytes) bounds a fetch response whatever the client asks for. 0: 55 MiB.
	FetchBytesMax int32
	// MaxConnections (max.connections) bounds open connections. 0: 10,000.
	MaxConnections int
	// ConnectionsIdleMax (connections.max.idle.ms) closes silent connections. 0: 10 minutes.
	ConnectionsIdleMax time.Duration
	// MaxInFlightRequests (max.in.flight.requests) is how many requests of one connection may await their responses before the broker
	// stops reading it. 0: 100.
	MaxInFlightRequests int
	// QueuedRequestBytesMax (queued.max.request.bytes) bounds the bytes of all requests of more than 64 KiB being received, what all
	// requests being handled decode to, what clients have fetched and not taken yet, and what the members of all groups told of
	// themselves. 0: 256 MiB each.
	QueuedRequestBytesMax int64

	// GroupInitialRebalanceDelay (group.initial.rebalance.delay.ms) is how long an empty group waits for more members before
	// its first rebalance. 0: none. Kafka waits 3 s.
	GroupInitialRebalanceDelay time.Duration
	// GroupMinSessionTimeout (group.min.session.timeout.ms). 0: 1 s (Kafka: 6 s).
	GroupMinSessionTimeout time.Duration
	// GroupMaxSessionTimeout (group.max.session.timeout.ms). 0: 30 minutes.
	GroupMaxSessionTimeout time.Duration
	// GroupMaxSize (group.max.size) bounds the members of a group. 0: 10,000.
	GroupMaxSize int
	// GroupsMax (max.groups) bounds the groups of each kind (classic, consumer, queue) in one partition of __consumer_offsets. A new one beyond
	// it gets ErrPolicyViolation; those that exist go on. It also bounds the groups of the cluster that have a configuration, as each
	// queue has. 0: 100,000.
	GroupsMax int
	// TransactionalIDsMax (max.transactional.ids) likewise bounds the transactional ids in one partition of __transaction_state. 0: 100,000.
	TransactionalIDsMax int
	// GroupConsumerSessionTimeout (group.consumer.session.timeout.ms) is how long a member of the consumer group protocol (KIP-848) may say nothing.
	// 0: 45 s.
	GroupConsumerSessionTimeout time.Duration
	// GroupConsumerHeartbeatInterval (group.consumer.heartbeat.interval.ms) is how often members of large groups of that protocol send heartbeats. Up to 200
	// members come up to five times as often. 0: 5 s.
	GroupConsumerHeartbeatInterval time.Duration
	// OffsetsTopicNumPartitions (offsets.topic.num.partitions) of __consumer_offsets when it is created. 0: 4.
	OffsetsTopicNumPartitions int32
	// OffsetsTopicReplicationFactor (offsets.topic.replication.factor). 0: three, or the number of live brokers if fewer.
	OffsetsTopicReplicationFactor int16
	// OffsetMetadataBytesMax (offset.metadata.max.bytes) bounds the text a client stores with an offset. 0: 4096.
	OffsetMetadataBytesMax int
	// OffsetsRetention (offsets.retention.minutes) is how long a committed offset is kept while no member of its group subscribes to the
	// topic. 0: 7 days.
	OffsetsRetention time.Duration
	// TxnTopicNumPartitions (transaction.state.log.num.partitions) of __transaction_state when it is created. 0: 4.
	TxnTopicNumPartitions int32
	// TxnTopicReplicationFactor (transaction.state.log.replication.factor). 0: three, or the number of live brokers if fewer.
	TxnTopicReplicationFactor int16
	// TxnTimeoutMax (transaction.max.timeout.ms) bounds how long a producer may ask that its transactions be left open. 0: 15 minutes.
	TxnTimeoutMax time.Duration
	// TxnIDExpiration (transactional.id.expiration.ms) is how long a transactional id is remembered after its last transaction. 0: 7 days.
	TxnIDExpiration time.Duration

	// Properties are keys of server.properties that have no field, for example "log.cleanup.policy" or "delete.topic.enable";
	// docs/deploy.md lists those that have an effect. A key that is not known, or has a field, is an error. Nil: Kafka's defaults.
	Properties map[string]string

	// Seed seeds the broker's random choices (backoff, member ids). 0: a random seed.
	Seed uint64
	// Logger receives what an operator should know. Nil: nothing is logged.
	Logger *slog.Logger

	// omitted are the keys whose fields have Kafka's defaults because a file does not name them.
	omitted []string
}

// Listener is one address a broker serves.
type Listener struct {
	// Name is the listener's name in Kafka's sense: a client that connects through a listener is told the other brokers'
	// addresses on the listener of the same name. Empty: its protocol, which follows from TLS and SASL: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.
	Name string
	// Network is where Address lives. Nil: the Config's.
	Network Network
	// Address is host:port; port 0 picks a free one, which is then advertised. Empty: 127.0.0.1:0.
	Address string
	// Advertised is the host:port that clients are told. Empty: the address bound. A port of 0 means the port bound.
	Advertised string
	// TLS encrypts its connections; TLSStores makes one of files. A client certificate that it verifies names the user, unless there is SASL. Nil: no TLS.
	TLS *tls.Config
	// SASL has its clients log in. Nil: they do not.
	SASL *SASLConfig
	// PrincipalMappingRules (ssl.principal.mapping.rules) make a user of a certificate's subject, for example "RULE:^CN=([^,]+).*$/$1/L,DEFAULT".
	// A certificate that no rule applies to is refused. Empty: the whole subject, as in "CN=billing,O=Example".
	PrincipalMappingRules string
}

// Validate reports every violation in the configuration, joined into one error; nil if StartBroker would accept it.
func (c Config) Validate() error { return c.machinery().Validate() }

// machinery is the configuration as package broker takes it. Package broker cannot import this one, where users find what the fields mean.
func (c Config) machinery() brokercfg.Config {
	out := brokercfg.Config{
		Listeners:                machineryListeners(c.Listeners),
		Network:                  c.Network,
		InterBrokerListenerName:  c.InterBrokerListenerName,
		AllowInsecureNonLoopback: c.AllowInsecureNonLoopback,
		InterBrokerTLS:           c.InterBrokerTLS,
		InterBrokerSASL:          (*sasl.Login)(c.InterBrokerSASL),
		Authorizer:               (*acl.Authorizer)(c.Authorizer),
		QuotaWindow:              c.QuotaWindow,
		DataDir:                  c.DataDir,
		ExtraDataDirs:            c.ExtraDataDirs,
		FS:                       c.FS,
		Zookeeper:                c.Zookeeper,
		Properties:               maps.Clone(c.Properties),
		Omitted:                  c.omitted,
		Seed:                     c.Seed,
		Logger:                   c.Logger,
	}
	kafkacfg.CopyFields(&out, &c)
	return out
}

func machineryListeners(all []Listener) []brokercfg.Listener {
	if all == nil {
		return nil
	}
	out := make([]brokercfg.Listener, len(all))
	for i, l := range all {
		out[i] = brokercfg.Listener{
			Name: l.Name, Network: l.Network, Address: l.Address, Advertised: l.Advertised,
			TLS: l.TLS, SASL: l.SASL.machinery(), PrincipalMappingRules: l.PrincipalMappingRules,
		}
	}
	return out
}
