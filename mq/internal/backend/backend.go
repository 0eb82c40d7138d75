package backend

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// Backend is the broker behind the connections.
type Backend struct {
	Metadata  Metadata
	Logs      Logs
	Members   Members
	Offsets   Offsets
	Groups    Groups
	Placement Placement
	Dirs      Dirs
	// ZnodeOffsets are the offsets of consumers before Kafka 0.9.
	ZnodeOffsets ZnodeOffsets
	// Consumers are the groups of the consumer protocol.
	Consumers Consumers
	Txns      Transactions
	Admin     Admin
	// Security is nil where there are no ACLs, users or quotas.
	Security Security

	ShareMembers ShareMembers
	ShareStates  ShareStates
	Queues       Queues
}

// Metadata is what the broker knows of its cluster.
type Metadata interface {
	// Image is the newest image; never nil.
	Image() *meta.Image
	// Self is the broker's own id.
	Self() int32
	// TopicDefaults returns every topic configuration with the value that holds where a topic does not say, sorted by name.
	TopicDefaults(replicas int) []ConfigValue
	// BrokerConfigs returns the configuration of this broker, or what all brokers have been told, sorted by name.
	BrokerConfigs(all bool) []ConfigValue
	// CheckConfig says what is wrong with configurations of topics or groups, or with changes of those of brokers.
	CheckConfig(kind kmsg.ConfigResourceType, config map[string]string) error
}

// Resource is what has configurations: a topic, a group or a broker; a broker without a name stands for all of them.
type Resource struct {
	Type kmsg.ConfigResourceType
	Name string
}

// ConfigValue is one configuration with its documentation.
type ConfigValue struct {
	Name, Value, Doc string
	Default          string // the value if nobody said otherwise
	Type             kmsg.ConfigType
	ReadOnly         bool
	// Given has what gives the value first, and then what would hold instead, in order. It is empty for some defaults.
	Given []GivenConfig
}

// GivenConfig is a place where a configuration is given a value.
type GivenConfig struct {
	Name, Value string
	Source      kmsg.ConfigSource
}
