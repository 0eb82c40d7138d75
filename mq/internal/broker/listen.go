package broker

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/security/jaas"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/mq/internal/api"
	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/api/intercept"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/quota"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
	"github.com/vivarium-go/vivarium/mq/internal/replication/peer"
	"github.com/vivarium-go/vivarium/zk"
)

// boundListener is a listener with its advertised address.
type boundListener struct {
	cfg  brokercfg.Listener
	how  api.Listener
	nl   net.Listener
	host string
	port int32
}

// listen binds every listener.
func (b *Broker) listen(ctx context.Context) error {
	tlsrenew.LogTo(b.cfg.InterBrokerTLS, b.cfg.Logger)
	tlsrenew.LogTo(b.cfg.Zookeeper.TLS, b.cfg.Logger)
	if login := b.cfg.InterBrokerSASL; login != nil {
		tlsrenew.LogTo(login.TokenTLS, b.cfg.Logger)
	}

	b.cfg.Listeners = slices.Clone(b.cfg.Listeners)
	for i, l := range b.cfg.Listeners {
		tlsrenew.LogTo(l.TLS, b.cfg.Logger)
		if l.SASL != nil && l.SASL.OAuth != nil {
			tlsrenew.LogTo(l.SASL.OAuth.JWKSTLS, b.cfg.Logger)
		}
		how, err := b.secure(ctx, &l)
		if err != nil {
			return fmt.Errorf("listener %s: %w", l.Name, err)
		}
		nl, err := l.Network.Listen(ctx, "tcp", l.Address)
		if err != nil {
			return fmt.Errorf("listener %s: %w", l.Name, err)
		}
		b.logExposure(&l, how.SASL, nl.Addr())
		bl := boundListener{cfg: l, how: how, nl: nl}
		b.bound = append(b.bound, bl)
		host, port, err := net.SplitHostPort(nl.Addr().String())
		if err != nil {
			return fmt.Errorf("listener %s: bound address: %w", l.Name, err)
		}
		if l.Advertised != "" {
			advertised := ""
			if host, advertised, err = net.SplitHostPort(l.Advertised); err == nil && advertised != "0" {
				port = advertised
			}
		}
		n, err := strconv.ParseInt(port, 10, 32)
		if err != nil {
			return fmt.Errorf("listener %s: port %q: %w", l.Name, port, err)
		}
		last := &b.bound[len(b.bound)-1]
		last.host, last.port = host, int32(n)
		if strings.HasSuffix(cmp.Or(l.Advertised, l.Address), ":0") { // DescribeConfigs tells the port that the system chose
			b.cfg.Listeners[i].Advertised = net.JoinHostPort(host, port)
		}
	}
	return nil
}

// logExposure reports an unprotected listener that other machines reach. Validation refuses one on the default network.
// On a program's own network only the bound address tells, and the broker keeps serving. logins may be nil.
func (b *Broker) logExposure(l *brokercfg.Listener, logins *sasl.Server, at net.Addr) {
	if !loopback.IsExposed(at) {
		return
	}

	log := b.cfg.Logger.With("listener", l.Name, "address", at.String())
	if logins != nil && logins.TakesUnsignedTokens() {
		log.Warn("INSECURE: other machines reach a listener that takes unsigned tokens: any client can be any user")
	}
	if !b.cfg.IsSecure(l) && !b.cfg.AllowInsecureNonLoopback {
		log.Error("INSECURE: other machines reach a listener without TLS or authentication; set AllowInsecureNonLoopback if that is meant")
	}
}

// secure sets up a listener's TLS and SASL. As in Kafka, the inter-broker listener is exempt from the connection rate
// if clients have another one.
func (b *Broker) secure(ctx context.Context, l *brokercfg.Listener) (how api.Listener, err error) {
	how = api.Listener{Name: l.Name, TLS: l.TLS, InterBroker: l.Name == b.cfg.InterBrokerListenerName}
	how.Unmetered = how.InterBroker && len(b.cfg.Listeners) > 1
	if how.Rules, err = tlsconn.ParseRules(l.PrincipalMappingRules); err == nil && l.SASL != nil {
		logins := *l.SASL
		if own := b.cfg.InterBrokerSASL; own != nil && how.InterBroker {
			how.BrokerUser = own.User
			logins.PlainPassword = jaas.Except(logins.PlainPassword, own.User)
		}
		how.SASL, err = sasl.NewServer(ctx, logins, func(user string) map[string]string {
			return b.view.Image().ClientConfigs.Get(quota.Entity{User: quota.Named(user)})
		})
	}
	return how, err
}

// serve starts serving on every listener.
func (b *Broker) serve() {
	parts := backend.Backend{
		Metadata: b.admin, Admin: b.admin, Placement: b.admin, Security: b.admin, ZnodeOffsets: b.admin,
		Logs: b.host, Dirs: b.host, Txns: b.txns, ShareStates: b.queues, Queues: b.queues, Backups: b.newBackup, QueueAdmin: b.groups,
		Members: b.groups, Offsets: b.groups, Groups: b.groups, Consumers: b.groups, ShareMembers: b.groups,
	}
	b.server = api.New(api.Config{
		RequestBytesMax: int(b.cfg.SocketRequestBytesMax), FetchBytesMax: int(b.cfg.FetchBytesMax),
		ConnectionsMax: b.connectionsMax, InFlightMax: b.cfg.MaxInFlightRequests, QueuedBytesMax: b.cfg.QueuedRequestBytesMax,
		HostConnectionsMax: b.cfg.HostLimits(b.ctx),
		IdleMax:            b.cfg.ConnectionsIdleMax, StallMax: stallMax, Logger: b.cfg.Logger,
		ConnectionRate: b.connectionRate, QuotaWindow: b.cfg.QuotaWindow, Authorizer: b.cfg.Authorizer, AutoCreates: b.cfg.AutoCreateTopicsEnable,
		ClientImage: b.host.ClientImage, FollowerFetched: b.host.FollowerFetched,
		IsPass: b.isPass, Clock: b.cfg.Clock,
		Pace: memnet.Pace(b.cfg.Network), Hook: memnet.Attached[intercept.Hook](b.cfg.Network),
		AwaitFailover: b.view.AwaitFailover, OffsetsRetention: b.cfg.OffsetsRetention,
		RemoveNode: b.cfg.Owner.RemoveNode, LifeOf: b.lifeOf, MemoryFull: b.cfg.Owner.MemoryFull,
	}, parts)
	for _, l := range b.bound {
		b.server.Serve(l.nl, l.how)
	}
}

// connectionsMax implements api.Config.
func (b *Broker) connectionsMax() (all, host int) {
	now := b.cfg.Dynamic(b.view.Image())
	return now.ConnectionLimits()
}

// isPass implements api.Config. Brokers of earlier releases know no pass, and those that are cut off from the ensemble
// none for a broker that is not registered.
func (b *Broker) isPass(corr int32) bool {
	img := b.view.Image()
	return corr == img.Pass(b.cfg.BrokerID) || !img.Passes() || img.Brokers[b.cfg.BrokerID] == nil
}

// connectionRate implements api.Config.
func (b *Broker) connectionRate() int {
	now := b.cfg.Dynamic(b.view.Image())
	return now.ConnectionRate()
}

// stallMax is how long a client may take to finish a frame, to double what it has sent of one, or to read a response.
const stallMax = 30 * time.Second

// endpoints are the addresses to register.
func (b *Broker) endpoints() []zklayout.Endpoint {
	out := make([]zklayout.Endpoint, len(b.bound))
	for i, l := range b.bound {
		out[i] = zklayout.Endpoint{Listener: l.cfg.Name, Host: l.host, Port: l.port, Protocol: l.cfg.Protocol()}
	}
	return out
}

// Certificate describes a certificate that a broker presents.
type Certificate struct {
	Use      string // listener, inter-broker or zookeeper
	Listener string // the listener's name, if Use is listener
	Expiry   time.Time
}

// Certificates returns the certificates that the broker presents on new connections.
func (b *Broker) Certificates() (all []Certificate) {
	add := func(use, listener string, c *tls.Config) {
		if end, ok := tlsrenew.Expiry(c); ok {
			all = append(all, Certificate{use, listener, end})
		}
	}
	for _, l := range b.cfg.Listeners {
		add("listener", l.Name, l.TLS)
	}
	add("inter-broker", "", b.cfg.InterBrokerTLS)
	add("zookeeper", "", b.cfg.Zookeeper.TLS)
	return all
}

// logListening logs the broker's addresses.
func (b *Broker) logListening() {
	for _, l := range b.bound {
		b.cfg.Logger.Info("listening", "listener", l.cfg.Name, "address", l.nl.Addr().String(), "advertised", peer.HostPort(l.host, l.port),
			"after", time.Since(b.began).Round(time.Millisecond))
	}
}

// shareSaltSecret gives the listeners with SCRAM the cluster's secret for salts, before they serve.
func (b *Broker) shareSaltSecret(ctx context.Context, c *zk.Client) error {
	listeners := slices.DeleteFunc(slices.Clone(b.bound), func(l boundListener) bool { return l.how.SASL == nil || !l.how.SASL.HasSCRAM() })
	if len(listeners) == 0 {
		return nil
	}
	secret, err := saltSecret(ctx, c)
	if errors.Is(err, zk.ErrNoAuth) || errors.Is(err, zk.ErrQuotaExceeded) {
		b.cfg.Logger.Warn("the secret for SCRAM salts is out of reach: a client that knows the cluster's id can tell which users exist", "err", err)
		secret, err = []byte(b.view.ClusterID()), nil
	}
	if err != nil {
		return fmt.Errorf("the secret for SCRAM salts: %w", err)
	}
	for _, l := range listeners {
		if err := l.how.SASL.SetSaltSecret(secret); err != nil {
			return fmt.Errorf("listener %s: %w", l.cfg.Name, err)
		}
	}
	return nil
}

// saltSecret returns the data of /config/users, which the first broker fills with random text. That znode is as closed
// as the hashed passwords below it, and neither Kafka nor earlier releases read its data.
func saltSecret(ctx context.Context, c *zk.Client) ([]byte, error) {
	for {
		data, stat, err := c.Get(ctx, zklayout.UserConfigsPath)
		if err != nil || len(data) > 0 {
			return data, err
		}
		data = fmt.Appendf(nil, `{"version":1,"salt_secret":%q}`, rand.Text())
		if _, err = c.Set(ctx, zklayout.UserConfigsPath, data, stat.Version); !errors.Is(err, zk.ErrBadVersion) {
			return data, err
		}
	}
}
