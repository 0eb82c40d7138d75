package stomp

import (
	"crypto/tls"
	"log/slog"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/zk"
)

const protocol = "STOMP"

// Config describes a Gateway. It needs Cluster, Node, or Kafka.Seeds with Zookeeper.Servers. Gateways for AMQP and
// STOMP with one Name on one cluster serve the same exchanges and queues, and should have the same VirtualHosts and
// limits. Each field is as in [github.com/vivarium-go/vivarium/mq/amqp.Config], which has the details.
type Config struct {
	// Cluster or Node is a cluster in this process. Shut the gateway down first.
	Cluster *mq.Cluster
	Node    *mq.Node
	// Kafka is how the gateway connects to brokers for its own work.
	Kafka mq.ClientConfig
	// Users is how the gateway connects to brokers with a client's password. No Seeds: it finds a listener itself.
	Users mq.ClientConfig
	// Zookeeper is how the gateway connects to the ensemble. No Servers: the ensemble of Cluster or Node.
	Zookeeper zk.ClientConfig
	// ACL guards the gateway's znodes. Nil: only its own login has access, if it has one.
	ACL []zk.ACL
	// Name is the prefix of the gateway's topics and the root of its znodes: letters, digits, - and _. Empty: "amqp".
	Name string
	// VirtualHosts are the virtual hosts that the header "host" may name besides "/".
	VirtualHosts []string
	// Definitions is the content of a definitions.json of RabbitMQ, which the gateway applies at its start. Nil: none.
	Definitions []byte
	// SkipDefinedUsers lets Definitions have users, which are never imported, although the brokers take passwords.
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

	// ConnectionsMax bounds the clients of this gateway. 0: 10,000, or half of the process's file descriptors if that
	// is less.
	ConnectionsMax int
	// MessageBytesMax bounds a message's body, up to 6 MiB. 0: 6 MiB.
	MessageBytesMax int
	// QueuesMax bounds the queues of all gateways, and likewise the exchanges. 0: 20,000.
	QueuesMax int
	// BindingsMax bounds the bindings of all gateways, and likewise the consumers. 0: 100,000.
	BindingsMax int
	// MemoryBytesMax bounds the sum of what clients make this gateway hold. 0: 512 MiB, plus what ConnectionsMax,
	// QueuesMax and BindingsMax need, which messages cannot take.
	MemoryBytesMax int
	// UserMemoryBytesMax is the share of MemoryBytesMax that the clients of one user may take. 0: all of it.
	UserMemoryBytesMax int

	// Logger receives what an operator should know. Nil: only warnings and errors are logged, to slog.Default.
	Logger *slog.Logger
}

// Validate reports every violation that it can find without listening or connecting. It does not require a cluster, so
// a program can check its settings before it starts one.
func (c Config) Validate() error {
	_, err := exchange.Config(c).Check(protocol)
	return err
}
