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
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// authenticator logs clients in. A gateway has no passwords of its own: it checks a client's password by connecting to
// the brokers with it. If the brokers take no passwords, clients share the gateway's login. So the authenticator must
// never conclude from an outage that the brokers take none.
type authenticator struct {
	*session
	own        *user           // the gateway's own login at the brokers
	userConfig mq.ClientConfig // Config.Users: the operator's template for the users' Kafka clients
	znodes     *znodeStore
	users      *userPool
	quotas     *quotaMeter

	logins atomic.Pointer[logins] // nil until findLogins first succeeds
}

// logins is how users reach the brokers. Without mechanisms the brokers take no passwords.
type logins struct {
	cfg        mq.ClientConfig
	mechanisms []string
	brokers    int // how many the cluster has
}

func (a *authenticator) takesPasswords() bool { return len(a.logins.Load().mechanisms) > 0 }

// login checks a password with the brokers, and returns the user, whom the caller must release. principal is whose
// rights apply, and is empty for the gateway's own.
func (a *authenticator) login(ctx context.Context, who Credentials) (u *user, principal string, err error) {
	l := a.logins.Load()
	if len(l.mechanisms) == 0 {
		return a.loginWithoutPassword(who)
	}

	u, err = a.checkPassword(ctx, l, who)
	if isRefusedLogin(err) {
		return nil, "", Refuse(AccessRefused, "Login was refused for user '%s'", who.User)
	}
	if err != nil {
		return nil, "", err
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	a.quotas.load(ctx)
	u.key = userKey{who.User, sha256.Sum256([]byte(who.Password))}
	// Connections with the same name and password share one Kafka client.
	return a.users.share(u, l.clientBytes()), "User:" + who.User, nil
}

func (a *authenticator) loginWithoutPassword(who Credentials) (u *user, principal string, _ error) {
	if who.NeedsLogin {
		return nil, "", Refuse(AccessRefused, "the brokers take no passwords, so only clients on the gateway's machine may connect, and none if the cluster has a secret")
	}
	if a.own.kafka.Config().TLS != nil { // the gateway's certificate must not lend its rights
		return a.own, "User:ANONYMOUS", nil
	}
	return a.own, "", nil
}

// findLogins asks the brokers whether and where they take passwords. When the brokers begin to take passwords,
// findLogins ends the gateway's session and with it all connections, because those were never authenticated.
func (a *authenticator) findLogins(ctx context.Context) error {
	cluster, err := a.own.kafka.Cluster(ctx)
	if err != nil {
		return err
	}

	own := a.own.kafka.Config()
	l := logins{cfg: a.userConfig, brokers: len(cluster.Brokers)}
	l.cfg.Logger = cmp.Or(l.cfg.Logger, own.Logger)
	if l.cfg.Network == nil {
		l.cfg.Network = own.Network
	}
	if len(l.cfg.Seeds) == 0 { // Config.Users does not say where users log in
		if own.SASL != nil { // the gateway's own listener takes passwords
			l.cfg.Seeds = own.Seeds
			l.cfg.TLS = cmp.Or(l.cfg.TLS, own.TLS)
		} else if err := a.findListeners(ctx, cluster.Brokers, &l.cfg); err != nil {
			return err
		}
	}

	former := a.logins.Load()
	foundListener := len(l.cfg.Seeds) > 0
	if former != nil && !foundListener {
		return nil // the brokers that take passwords may be down, which must not let everybody in
	}

	if l.cfg.SASL != nil && l.cfg.SASL.Mechanism != "" {
		l.mechanisms = []string{l.cfg.SASL.Mechanism}
	} else if foundListener {
		l.mechanisms = a.enabledMechanisms(ctx, cluster.Brokers)
	}

	a.logins.Store(&l)
	tookNoPasswords := former != nil && len(former.mechanisms) == 0
	if tookNoPasswords && foundListener {
		a.cancel(errors.New("the brokers take passwords now"))
	}
	return nil
}

// findListeners adds each broker's first SASL listener to cfg. It fails if no broker describes its listeners. Until
// logins is set, it also fails if it finds no SASL listener while an unresponsive broker may have one.
func (a *authenticator) findListeners(ctx context.Context, brokers []mq.BrokerInfo, cfg *mq.ClientConfig) error {
	failure := errors.New("the cluster has no brokers")
	takesPasswords := map[string]bool{} // by the ids of the brokers that have responded
	var silent []mq.BrokerInfo
	for _, broker := range brokers {
		address, protocol, err := a.describeSASLListener(ctx, broker)
		if err != nil {
			failure = err
			silent = append(silent, broker)
			continue
		}
		takesPasswords[fmt.Sprint(broker.ID)] = address != ""
		if address == "" {
			continue
		}
		host, port, _ := net.SplitHostPort(address)
		if host == "" || net.ParseIP(host).IsUnspecified() {
			host = broker.Host
		}
		cfg.Seeds = append(cfg.Seeds, net.JoinHostPort(host, port))
		if protocol == "SASL_SSL" {
			cfg.TLS = cmp.Or(cfg.TLS, a.own.kafka.Config().TLS, &tls.Config{})
		}
	}

	if len(takesPasswords) == 0 {
		return fmt.Errorf("cannot tell whether the brokers take passwords, and Config.Users has no Seeds: %w", failure)
	}
	absentWithPasswords, err := a.notePasswords(ctx, takesPasswords)
	if err != nil {
		return err
	}
	starting := a.logins.Load() == nil
	if len(cfg.Seeds) > 0 || !starting {
		return nil
	}
	return a.checkNoneTakesPasswords(ctx, absentWithPasswords, silent)
}

// checkNoneTakesPasswords is the last check before the gateway admits clients without passwords. It returns an error if
// an absent broker is known to take passwords, or if a silent one, which the cluster still lists, may take them.
func (a *authenticator) checkNoneTakesPasswords(ctx context.Context, absentWithPasswords []string, silent []mq.BrokerInfo) error {
	if len(absentWithPasswords) > 0 {
		id := absentWithPasswords[0]
		return fmt.Errorf("broker %s takes passwords, and does not respond; if it is gone for good, delete the znode %s",
			id, a.znodes.Path(topology.PasswordsDir, id))
	}

	for _, broker := range silent {
		if !a.registeredWithoutSASL(ctx, broker) {
			return fmt.Errorf("broker %d may take passwords, and does not respond", broker.ID)
		}
	}
	return nil
}

// notePasswords keeps a znode for each broker that takes passwords, since one that is down leaves no other trace of its
// listeners. It returns the ids of the brokers that have a znode and are not in takesPasswords.
func (a *authenticator) notePasswords(ctx context.Context, takesPasswords map[string]bool) (absent []string, _ error) {
	noted, err := a.znodes.Children(ctx, topology.PasswordsDir)
	if err != nil {
		return nil, err
	}
	for id, takesThem := range takesPasswords {
		isNoted := slices.Contains(noted, id)
		if takesThem && !isNoted {
			err = a.znodes.create(topology.PasswordsDir, id, topology.Znode{}, zk.Persistent)
		} else if !takesThem && isNoted {
			err = a.znodes.remove(topology.PasswordsDir, id)
		}
		if err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(noted, func(id string) bool {
		_, responded := takesPasswords[id]
		return responded
	}), nil
}

// registeredWithoutSASL reports whether a broker's registration, in Kafka's format, shows that it takes no passwords.
// The gateway's ensemble may lack it, or have that of another cluster's broker.
func (a *authenticator) registeredWithoutSASL(ctx context.Context, broker mq.BrokerInfo) bool {
	var registration struct {
		Endpoints []string          `json:"endpoints"`
		Protocols map[string]string `json:"listener_security_protocol_map"`
	}
	result, err := a.znodes.Do(ctx, zk.GetOp(fmt.Sprint("/brokers/ids/", broker.ID)))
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

func (a *authenticator) describeSASLListener(ctx context.Context, broker mq.BrokerInfo) (address, protocol string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	entries, err := a.own.kafka.DescribeBrokerConfigs(ctx, broker.ID)
	if err != nil {
		return "", "", err
	}
	address, protocol = saslListener(entries)
	return address, protocol, nil
}

// saslListener returns a broker's first listener with SASL. The address is empty if it has none.
func saslListener(entries []mq.ConfigEntry) (address, protocol string) {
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
		if protocol != "PLAINTEXT" && protocol != "SSL" {
			return address, protocol
		}
	}
	return "", ""
}
