package exchange

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// user is a login at the brokers, which all connections with the same name and password share.
type user struct {
	key      userKey // zero for the gateway itself
	kafka    *mq.Client
	producer *mq.Producer
	account  *gateway.Account // nil for the gateway itself

	refs int // connections and sources
	*usage
}

// usage has the times until which a user is throttled for the traffic that the gateway counts against quotas. It
// outlasts the user's connections.
type usage struct{ producedUntil, consumedUntil time.Time }

type userKey struct {
	name     string
	password [sha256.Size]byte
}

const (
	// messageBytesMax is the most that Config.MessageBytesMax can be: a producer's batch has 8 MiB at most.
	messageBytesMax = 6 << 20
	// recordBytesMax bounds a record, and a batch. It is the same for all gateways, which share the topics.
	recordBytesMax = messageBytesMax + amqpfield.SizeMax + 4*textBytesMax
)

// connect opens a Kafka client for a user, whose name is empty for the gateway itself.
func (b *backend) connect(ctx context.Context, name string, cfg mq.ClientConfig) (*user, error) {
	cluster := b.cfg.cluster()
	cluster.Kafka = cfg
	kafka, err := cluster.ConnectKafka(b.fetches.ForUser(ctx, name), b.cfg.Name)
	if err != nil {
		return nil, err
	}
	producer, err := newProducer(kafka)
	if err != nil {
		return nil, errors.Join(err, kafka.Close())
	}
	return &user{kafka: kafka, producer: producer, usage: &usage{}}, nil
}

// newProducer returns a producer that writes only partition 0. So a queue keeps its order if its topic gains
// partitions.
func newProducer(kafka *mq.Client) (*mq.Producer, error) {
	return kafka.NewProducer(mq.ProducerConfig{BatchBytesMax: recordBytesMax, Partitioner: mq.ManualPartitioner, DisableHooks: true})
}

// logins is how users reach the brokers. Without mechanisms the brokers take no passwords.
type logins struct {
	cfg        mq.ClientConfig
	mechanisms []string
	brokers    int // how many the cluster has
}

// findLogins asks the brokers whether and where they take passwords. When the brokers begin to take passwords,
// findLogins ends the backend, because its connections were never authenticated.
func (b *backend) findLogins(ctx context.Context) error {
	cluster, err := b.own.kafka.Cluster(ctx)
	if err != nil {
		return err
	}

	own := b.own.kafka.Config()
	l := logins{cfg: b.cfg.Users, brokers: len(cluster.Brokers)}
	l.cfg.Logger = cmp.Or(l.cfg.Logger, own.Logger)
	if l.cfg.Network == nil {
		l.cfg.Network = own.Network
	}
	switch {
	case len(l.cfg.Seeds) > 0:
	case own.SASL != nil:
		l.cfg.Seeds = own.Seeds
		l.cfg.TLS = cmp.Or(l.cfg.TLS, own.TLS)
	default:
		if err := b.findListeners(ctx, cluster.Brokers, &l.cfg); err != nil {
			return err
		}
	}

	former := b.logins.Load()
	if former != nil && len(l.cfg.Seeds) == 0 {
		return nil // the brokers that take passwords may be down, which must not let everybody in
	}

	if l.cfg.SASL != nil && l.cfg.SASL.Mechanism != "" {
		l.mechanisms = []string{l.cfg.SASL.Mechanism}
	} else if len(l.cfg.Seeds) > 0 {
		l.mechanisms = b.enabledMechanisms(ctx, cluster.Brokers)
	}

	b.logins.Store(&l)
	if former != nil && len(former.mechanisms) == 0 {
		b.cancel(errors.New("the brokers take passwords now"))
	}
	return nil
}

// findListeners adds each broker's first SASL listener to cfg. It fails if no broker describes its listeners. At the
// backend's start it also fails if it finds no SASL listener while an unresponsive broker may have one.
func (b *backend) findListeners(ctx context.Context, brokers []mq.BrokerInfo, cfg *mq.ClientConfig) error {
	failure := errors.New("the cluster has no brokers")
	takesPasswords := map[string]bool{} // by the ids of the brokers that have responded
	var silent []mq.BrokerInfo
	for _, broker := range brokers {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		entries, err := b.own.kafka.DescribeBrokerConfigs(ctx, broker.ID)
		cancel()
		var address, protocol string
		if err == nil {
			address, protocol, err = saslListener(entries)
		}
		if err == nil || failure != nil {
			failure = err
		}
		if err == nil {
			takesPasswords[fmt.Sprint(broker.ID)] = address != ""
		} else {
			silent = append(silent, broker)
		}
		if address == "" {
			continue
		}
		host, port, _ := net.SplitHostPort(address)
		if host == "" || net.ParseIP(host).IsUnspecified() {
			host = broker.Host
		}
		cfg.Seeds = append(cfg.Seeds, net.JoinHostPort(host, port))
		if protocol == "SASL_SSL" {
			cfg.TLS = cmp.Or(cfg.TLS, b.own.kafka.Config().TLS, &tls.Config{})
		}
	}

	if failure != nil {
		return fmt.Errorf("cannot tell whether the brokers take passwords, and Config.Users has no Seeds: %w", failure)
	}
	noted, err := b.notePasswords(ctx, takesPasswords)
	switch {
	case err != nil || len(cfg.Seeds) > 0 || b.logins.Load() != nil:
		return err
	case len(noted) > 0:
		return fmt.Errorf("broker %s takes passwords, and does not respond; if it is gone for good, delete the znode %s",
			noted[0], b.znodes.Path(topology.PasswordsDir, noted[0]))
	}

	for _, broker := range silent {
		if !b.registeredWithoutSASL(ctx, broker) {
			return fmt.Errorf("broker %d may take passwords, and does not respond", broker.ID)
		}
	}
	return nil
}

// notePasswords keeps a znode for each broker that takes passwords, since one that is down leaves no other trace of its
// listeners. It returns the ids of the brokers that have a znode and are not in takesPasswords.
func (b *backend) notePasswords(ctx context.Context, takesPasswords map[string]bool) (others []string, _ error) {
	noted, err := b.znodes.Children(ctx, topology.PasswordsDir)
	for id, takesThem := range takesPasswords {
		switch {
		case err != nil || takesThem == slices.Contains(noted, id):
		case takesThem:
			err = b.create(topology.PasswordsDir, id, topology.Znode{}, zk.Persistent)
		default:
			err = b.remove(topology.PasswordsDir, id)
		}
	}
	return slices.DeleteFunc(noted, func(id string) bool { _, responded := takesPasswords[id]; return responded }), err
}

// registeredWithoutSASL reports whether a broker's registration, in Kafka's format, shows that it takes no passwords.
// The gateway's ensemble may lack it, or have that of another cluster's broker.
func (b *backend) registeredWithoutSASL(ctx context.Context, broker mq.BrokerInfo) bool {
	var registration struct {
		Endpoints []string          `json:"endpoints"`
		Protocols map[string]string `json:"listener_security_protocol_map"`
	}
	result, err := b.znodes.Do(ctx, zk.GetOp(fmt.Sprint("/brokers/ids/", broker.ID)))
	if err != nil || json.Unmarshal(result.Data, &registration) != nil {
		return false
	}
	found := false
	for _, endpoint := range registration.Endpoints {
		name, address, _ := strings.Cut(endpoint, "://")
		if protocol := registration.Protocols[name]; protocol != "PLAINTEXT" && protocol != "SSL" {
			return false
		}
		found = found || address == net.JoinHostPort(broker.Host, fmt.Sprint(broker.Port))
	}
	return found
}

// saslListener returns a broker's first listener with SASL. The address is empty if it has none. Earlier releases do
// not describe the protocol of every listener.
func saslListener(entries []mq.ConfigEntry) (address, protocol string, err error) {
	configs := map[string]string{}
	for _, e := range entries {
		configs[e.Name] = strings.ReplaceAll(e.Value, " ", "")
	}

	for listener := range strings.SplitSeq(cmp.Or(configs["advertised.listeners"], configs["listeners"]), ",") {
		name, address, _ := strings.Cut(listener, "://")
		protocol := strings.ToUpper(name)
		for pair := range strings.SplitSeq(strings.ToUpper(configs["listener.security.protocol.map"]), ",") {
			if p, ok := strings.CutPrefix(pair, strings.ToUpper(name)+":"); ok {
				protocol = p
			}
		}
		switch protocol {
		case "SASL_PLAINTEXT", "SASL_SSL":
			return address, protocol, nil
		case "PLAINTEXT", "SSL":
		default:
			err = fmt.Errorf("a broker does not describe the protocol of its listener %q", name)
		}
	}
	return "", "", err
}

// login checks a password with the brokers, and returns the user, whom the caller must release. principal is whose
// rights apply, and is empty for the gateway's own.
func (b *backend) login(ctx context.Context, who Credentials) (u *user, principal string, err error) {
	l := b.logins.Load()
	switch {
	case len(l.mechanisms) > 0:
	case who.Remote:
		return nil, "", Refuse(AccessRefused, "the brokers take no passwords, so only clients on the gateway's machine may connect")
	case b.own.kafka.Config().TLS != nil: // the gateway's certificate must not lend its rights
		return b.own, "User:ANONYMOUS", nil
	default:
		return b.own, "", nil
	}

	u, err = b.checkPassword(ctx, l, who)
	if isRefusedLogin(err) {
		return nil, "", Refuse(AccessRefused, "Login was refused for user '%s'", who.User)
	} else if err != nil {
		return nil, "", err
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	b.loadQuotas(ctx)
	u.key = userKey{who.User, sha256.Sum256([]byte(who.Password))}
	b.mu.Lock()
	shared := cmp.Or(b.mu.users[u.key], u)
	closed := b.mu.closed
	b.mu.users[u.key] = shared
	shared.refs++
	if shared == u {
		u.account = b.budget.Account(who.User).ForObjects()
		u.account.Charge(l.clientBytes()) // if that is too much, Login refuses the connection
		u.usage = cmp.Or(b.mu.usages[who.User], u.usage)
		b.mu.usages[who.User] = u.usage
	}
	b.mu.Unlock()

	if shared != u || closed {
		_ = u.kafka.Close() // it has sent nothing
	}
	return shared, "User:" + who.User, nil
}

func (b *backend) releaseLocked(u *user) {
	u.refs--
	if u.refs == 0 && u != b.own && !b.mu.closed {
		delete(b.mu.users, u.key)
		u.account.Close()
		b.goLocked(func() { _ = u.kafka.Close() })
	}
}

// Brokers count what goes through topics as a user. The gateway counts the rest against the same quotas: the messages
// of exclusive queues, direct replies, dead letters, and the copies that it writes with a binder's right.

// quotaBurst is how long a user can save up unused quota, as at the brokers.
const quotaBurst = 10 * time.Second

func (b *backend) loadQuotas(ctx context.Context) {
	quotas, err := b.own.kafka.Quotas(ctx)
	if err != nil {
		b.warnOfCluster("cannot read the quotas", gateway.Ignore(err, mq.ErrClusterAuthorizationFailed))
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.quotas = quotas
}

// chargeLocked adds bytes to what a user has used of the most specific quota with a key.
func (b *backend) chargeLocked(u *user, until *time.Time, key string, bytes int) {
	if len(b.mu.quotas) == 0 {
		return
	}
	users := []string{cmp.Or(u.key.name, "ANONYMOUS"), mq.QuotaDefault, ""}
	clients := []string{u.kafka.Config().ClientID, mq.QuotaDefault, ""}
	rate, best := 0.0, len(users)*len(clients)
	for _, q := range b.mu.quotas {
		i := slices.Index(users, q.Entity.User)
		j := slices.Index(clients, q.Entity.ClientID)
		applies := i >= 0 && j >= 0
		if rank := i*len(clients) + j; applies && rank < best && q.Limits[key] > 0 {
			rate, best = q.Limits[key], rank
		}
	}
	if rate > 0 {
		*until = time.Now().Add(max(time.Until(*until), -quotaBurst) + time.Duration(min(float64(bytes)/rate, 3600)*float64(time.Second)))
	}
}

func (b *backend) chargeProducedLocked(u *user, bytes int) {
	b.chargeLocked(u, &u.producedUntil, "producer_byte_rate", bytes)
}
