package amqp

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/zk"
)

// Config describes a Gateway. It needs Cluster, Node, or Kafka.Seeds with Zookeeper.Servers. Gateways for AMQP and
// STOMP with one Name on one cluster serve the same exchanges and queues, and should have the same VirtualHosts and
// limits.
type Config struct {
	// Cluster or Node is a cluster in this process. Shut the gateway down first.
	Cluster *mq.Cluster
	Node    *mq.Node
	// Kafka is how the gateway connects to brokers for its own work. With Cluster or Node, unset fields are as in their
	// ConnectWith.
	Kafka mq.ClientConfig
	// Users is how the gateway connects for a client, to a listener that takes passwords. The User and Password of its
	// SASL are the client's. No Seeds: the listener that the gateway itself uses, if it logs in there, and otherwise
	// the brokers' first listener with SASL. If they have none, any user and password are accepted. To find that out,
	// the gateway needs DescribeConfigs on the cluster.
	Users mq.ClientConfig
	// Zookeeper is how the gateway connects to the ensemble. No Servers: the ensemble of Cluster or Node. The
	// SessionTimeout is how long the exclusive queues of a dead gateway's clients keep their names.
	Zookeeper zk.ClientConfig
	// ACL guards the gateway's znodes. Nil: only its own login has access if Zookeeper has Auth or SASL, and otherwise
	// all clients do. Znodes that have been open to all clients get the ACL once no gateway without an ACL is running.
	ACL []zk.ACL
	// Name is the prefix of the gateway's topics and the root of its znodes: letters, digits, - and _. Empty: "amqp".
	Name string
	// VirtualHosts are the virtual hosts that clients may open besides "/".
	VirtualHosts []string
	// Definitions is the content of a definitions.json of RabbitMQ. Before its first client the gateway stores the
	// virtual hosts and policies for all gateways, and declares the exchanges, queues and bindings that are missing. It
	// deletes nothing. Validate and Start name what cannot be honoured. Nil: none.
	Definitions []byte
	// SkipDefinedUsers lets Definitions have users and permissions although the brokers take passwords. They are never
	// imported: the brokers' users and ACLs apply.
	SkipDefinedUsers bool

	// Address is the host:port to listen on; port 0 picks a free one. Empty: only Serve and ServeConn bring clients.
	Address string
	// Network carries the connections to Address. Nil: TCP.
	Network mq.Network
	// TLS encrypts the connections to Address. Nil: no TLS.
	TLS *tls.Config
	// AllowInsecure admits clients from other machines without TLS, or although the brokers have no logins. On a
	// cluster with a shared secret and without logins, local clients need it too.
	AllowInsecure bool

	// Heartbeat is the interval that the gateway proposes, in whole seconds up to 65,535. The client decides, and may
	// choose none. 0: 60 s.
	Heartbeat time.Duration
	// ConnectionsMax bounds the clients of this gateway. 0: 10,000, or half of the process's file descriptors if that
	// is less.
	ConnectionsMax int
	// ChannelsMax bounds the channels of one connection, up to 65,535. 0: 2,047.
	ChannelsMax int
	// MessageBytesMax bounds a message's body, up to 6 MiB. 0: 6 MiB.
	MessageBytesMax int
	// QueuesMax bounds the queues of all gateways, and likewise the exchanges. 0: 20,000.
	QueuesMax int
	// BindingsMax bounds the bindings of all gateways, and likewise the consumers. 0: 100,000.
	BindingsMax int
	// MemoryBytesMax bounds the sum of what clients make this gateway hold: connections, channels, consumers,
	// declarations and messages. Near it the gateway refuses new ones, and ends connections whose messages stay
	// incomplete. Declarations may take half. One connection may take a quarter for its exclusive queues and open
	// transactions, and half for its unacknowledged deliveries. 0: 512 MiB, plus what ConnectionsMax, QueuesMax and
	// BindingsMax need, which messages cannot take.
	MemoryBytesMax int
	// UserMemoryBytesMax is the share of MemoryBytesMax that the clients of one user may take. 0: all of it.
	UserMemoryBytesMax int

	// Logger receives what an operator should know. Nil: only warnings and errors are logged, to slog.Default.
	Logger *slog.Logger
}

// Validate reports every violation that it can find without listening or connecting. It does not require a cluster, so
// a program can check its settings before it starts one.
func (c Config) Validate() error {
	_, err := c.fill()
	return err
}

// fill gives AMQP's own fields their defaults, and reports what Validate does. It returns the other settings.
func (c *Config) fill() (exchange.Settings, error) {
	settings, err := exchange.Config{
		Cluster: c.Cluster, Node: c.Node, Kafka: c.Kafka, Users: c.Users, Zookeeper: c.Zookeeper, ACL: c.ACL,
		Name: c.Name, VirtualHosts: c.VirtualHosts, Definitions: c.Definitions, SkipDefinedUsers: c.SkipDefinedUsers,
		Address: c.Address, Network: c.Network, TLS: c.TLS, AllowInsecure: c.AllowInsecure, Logger: c.Logger,
		ConnectionsMax: c.ConnectionsMax, MessageBytesMax: c.MessageBytesMax, QueuesMax: c.QueuesMax,
		BindingsMax: c.BindingsMax, MemoryBytesMax: c.MemoryBytesMax, UserMemoryBytesMax: c.UserMemoryBytesMax,
	}.Check("AMQP")

	errs := []error{err, gateway.FillLimits("amqp", []gateway.Limit{
		{Name: "ChannelsMax", Value: &c.ChannelsMax, Default: 2047, Least: 1, Most: math.MaxUint16},
	})}
	c.Heartbeat = cmp.Or(c.Heartbeat, time.Minute)
	if c.Heartbeat < 0 || c.Heartbeat > math.MaxUint16*time.Second || c.Heartbeat%time.Second != 0 {
		errs = append(errs, fmt.Errorf("amqp: Config.Heartbeat is %v, want 1 to 65,535 whole seconds", c.Heartbeat))
	}
	return settings, errors.Join(errs...)
}
