package mqtt

import (
	"context"
	"crypto/tls"
	"log/slog"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/server"
	"github.com/vivarium-go/vivarium/zk"
)

// Config describes a Gateway. It needs Cluster, Node, or Kafka.Seeds with Zookeeper.Servers. Gateways with one Name on
// one cluster serve the same clients, and should have the same Routes and limits.
type Config struct {
	// Cluster or Node is a cluster in this process. Shut the gateway down first.
	Cluster *mq.Cluster
	Node    *mq.Node
	// Kafka is how the gateway connects to brokers. With Cluster or Node, unset fields are as in their ConnectWith.
	Kafka mq.ClientConfig
	// Zookeeper is how it connects to the ensemble. No Servers: the ensemble of Cluster or Node. The SessionTimeout is
	// how long the wills of a dead gateway's clients wait.
	Zookeeper zk.ClientConfig
	// ACL guards the gateway's znodes. Nil: only its own login has access if Zookeeper has Auth or SASL, and otherwise
	// all clients do. Znodes that have been open to all clients get the ACL once no gateway without an ACL is running.
	ACL []zk.ACL
	// Name is the prefix of the gateway's topics and the root of its znodes: letters, digits, - and _. Empty: "mqtt".
	Name string
	// Routes choose the Kafka topic of a publication. The first route that matches applies. If none does, the topic is
	// Name + ".messages". The gateway creates these topics if they are missing, and delivers the records of all of
	// them.
	Routes []Route

	// Address is the host:port to listen on; port 0 picks a free one. Empty: only Serve and ServeConn bring clients.
	Address string
	// Network carries the connections to Address. Nil: TCP.
	Network mq.Network
	// TLS encrypts the connections to Address. Nil: no TLS.
	TLS *tls.Config
	// AllowInsecure admits clients from other machines without TLS or without Authenticate. On a cluster with a shared
	// secret, a gateway without Authenticate needs it for local clients too.
	AllowInsecure bool
	// Authenticate admits a client by returning nil. It may change the Login's User, for example to the name in a
	// certificate. It is called concurrently, and ctx ends 10 s after the client has connected. A client id that is
	// connected or has a session is refused to other users. Nil: no login.
	Authenticate func(ctx context.Context, login *Login) error
	// Authorize decides whether a client may do something with a topic. It is called concurrently and for every
	// message, and delays only that client. It must not change the ClientInfo. Nil: clients may do everything.
	//
	// A panic in either hook is logged, and counts as a refusal.
	Authorize func(client *ClientInfo, action Action, topic string) bool

	// PacketBytesMax bounds a packet from a client, from 1,024 to 8,000,000. Above 1 MiB, the gateway raises the
	// max.message.bytes of its topics to fit, if it has the right to. Where a topic's limit stays lower, that limit
	// bounds packets too. 0: 1 MiB.
	PacketBytesMax int
	// ConnectionsMax bounds the clients of this gateway. 0: 100,000, or half of the process's file descriptors if that
	// is less.
	ConnectionsMax int
	// SessionsMax bounds the stored sessions of all gateways: those that outlast their connection, or have a will.
	// 0: 100,000.
	SessionsMax int
	// SessionExpiryMax bounds how long a session outlasts its connection, in whole seconds. It also applies to the
	// sessions that are already stored. 0: 30 days.
	SessionExpiryMax time.Duration
	// KeepAliveMax bounds the keep alive of MQTT 5 clients, in whole seconds up to 65,535. It does not apply to earlier
	// versions, whose CONNACK cannot announce it. 0: no bound.
	KeepAliveMax time.Duration
	// SubscriptionsMax bounds the subscriptions of one session. A session that outlasts its connection is also limited
	// to 512 KiB of filters, where each filter counts its length plus 66 bytes. 0: 100,000.
	SubscriptionsMax int
	// SharedSubscriptionsMax bounds the distinct shared subscriptions of all gateways. 0: 100.
	SharedSubscriptionsMax int
	// InFlightMax bounds the unacknowledged messages to one client, up to 1,000. 0: 100.
	InFlightMax int
	// RetainedBytesMax is the part of MemoryBytesMax for retained messages, all of which each gateway holds. 0: 256
	// MiB, or an eighth of MemoryBytesMax if that is less.
	RetainedBytesMax int
	// MemoryBytesMax bounds what all clients together make the gateway hold: connections, subscriptions, wills,
	// packets, retained messages, and messages that wait. At the limit it refuses new connections and subscriptions,
	// and incomplete packets time out. Each GiB beyond RetainedBytesMax serves about 14,000 plain connections and
	// 200,000 subscriptions, and allows 256 MiB of stored sessions in ZooKeeper. It is at least RetainedBytesMax plus
	// 32 times PacketBytesMax. 0: one such GiB, plus what RetainedBytesMax and ConnectionsMax need.
	MemoryBytesMax int
	// UserMemoryBytesMax bounds one user's subscriptions, wills and packets in the same way. The user's connections may
	// take as much again. 0: no bound.
	UserMemoryBytesMax int

	// Logger receives what an operator should know. Nil: only warnings and errors are logged, to slog.Default.
	Logger *slog.Logger
}

// Route sends the publications whose MQTT topic matches Filter to the Kafka topic Topic.
type Route struct{ Filter, Topic string }

// Login is what a client presents when it connects.
type Login struct {
	ClientID string // chosen by the gateway if the client has none
	User     string
	Password []byte
	TLS      *tls.ConnectionState // nil without TLS
	Address  string               // the client's
}

// ClientInfo describes a connected client. Its JSON is the data of the client's znode.
type ClientInfo struct {
	ID      string    `json:"id"`
	User    string    `json:"user"`
	Address string    `json:"address"`
	Version int       `json:"version"` // the protocol level: 3 for MQTT 3.1, 4 for 3.1.1, and 5
	Gateway string    `json:"gateway"` // its host's name, and its address if it has one
	Since   time.Time `json:"since"`
}

// Action is what Config.Authorize decides on.
type Action int

const (
	// Publish is checked for the topic of each publication. A will's topic is checked when the client connects, and
	// again by the gateway that sends the will, which may never have seen the client.
	Publish Action = iota + 1
	// Subscribe is checked for each filter, without the prefix of a shared subscription, and for the topic of each
	// message before it is sent to the client. When a session resumes, its shared subscriptions are checked again, and
	// it gets no messages from a refused one.
	Subscribe
)

// Validate reports every violation that it can find without listening or connecting. It does not require a cluster, so
// a program can check its settings before it starts one.
func (c Config) Validate() error { return c.serverConfig().Validate() }

// serverConfig converts the Config to the types of package server.
func (c Config) serverConfig() server.Config {
	cfg := server.Config{
		Cluster: gateway.Cluster{Cluster: c.Cluster, Node: c.Node, Kafka: c.Kafka, Zookeeper: c.Zookeeper},
		Endpoint: gateway.Endpoint{
			Package: "mqtt", Address: c.Address, Network: c.Network, TLS: c.TLS, AllowInsecure: c.AllowInsecure,
			HasLogins: c.Authenticate != nil, Logins: "Authenticate",
		},
		ACL:    c.ACL,
		Name:   c.Name,
		Logger: c.Logger,

		PacketBytesMax:         c.PacketBytesMax,
		ConnectionsMax:         c.ConnectionsMax,
		SessionsMax:            c.SessionsMax,
		SessionExpiryMax:       c.SessionExpiryMax,
		KeepAliveMax:           c.KeepAliveMax,
		SubscriptionsMax:       c.SubscriptionsMax,
		SharedSubscriptionsMax: c.SharedSubscriptionsMax,
		InFlightMax:            c.InFlightMax,
		RetainedBytesMax:       c.RetainedBytesMax,
		MemoryBytesMax:         c.MemoryBytesMax,
		UserMemoryBytesMax:     c.UserMemoryBytesMax,
	}
	for _, route := range c.Routes {
		cfg.Routes = append(cfg.Routes, server.Route(route))
	}

	if c.Authenticate != nil {
		cfg.Authenticate = func(ctx context.Context, login *server.Login) error {
			return c.Authenticate(ctx, (*Login)(login))
		}
	}
	if c.Authorize != nil {
		cfg.Authorize = func(client *server.ClientInfo, action server.Action, topic string) bool {
			return c.Authorize((*ClientInfo)(client), Action(action), topic)
		}
	}
	return cfg
}
