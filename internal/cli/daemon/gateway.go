package daemon

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// This file runs the MQTT, AMQP and STOMP gateways of "vivarium up" and "vivarium node". A command registers their
// flags (addFlags), validates their files before anything starts (load), starts them after the brokers (start), and
// stops them before the brokers (shutdown).

// gatewayShutdownTimeout is the gateways' share of the shutdown timeout. It is short because gateways without a quorum
// would wait in vain, and the broker needs the remaining time.
const gatewayShutdownTimeout = 5 * time.Second

// gatewayFlags has the flags of each entry of protocols, at the same index.
type gatewayFlags [len(protocols)]protocolFlags

type protocolFlags struct {
	address       string   // empty: no plain port
	web           webFlags // for the WebSocket port
	file          string
	allowInsecure bool
}

func (all *gatewayFlags) addFlags(set *flag.FlagSet) {
	for i, p := range protocols {
		f := &all[i]
		usage := fmt.Sprintf("serve %s at `[HOST:]PORT`, such as %d; a port alone is on 127.0.0.1", strings.ToUpper(p.name), p.port)
		set.Func(p.name, usage, func(at string) (err error) {
			f.address, err = hostAndPort(at)
			return err
		})
		set.Func(p.name+"-config", fmt.Sprintf("a `file` with the %s of -%s", p.fileContents, p.name), func(path string) error {
			f.file = path
			if path == "" { // as from a variable that is not set, which must not open the gateway to all
				return errors.New("the name is empty")
			}
			return nil
		})
		set.BoolVar(&f.allowInsecure, p.name+"-allow-insecure", false, "let -"+p.name+" serve other machines without TLS or without a login")
		if p.hasWeb {
			f.web.addFlags(set, p)
		}
	}
}

// gateways lists the gateways that a command's flags enable. It may be empty.
type gateways []*gateway

type gateway struct {
	protocol
	gatewayEnv gatewayEnv
	web        webFlags // start fills in the port that it got
	config     gatewayConfig
	running    runningGateway // set by start
}

// gatewayEnv is the part of a gateway's configuration that does not come from its file.
type gatewayEnv struct {
	address       string
	allowInsecure bool
	log           *slog.Logger
	cluster       *mq.Cluster
	node          *mq.Node
	zookeeper     zk.ClientConfig
}

// runningGateway is the Gateway of any protocol.
type runningGateway interface {
	Addr() string
	Health() error
	MetricsHandler() http.Handler
	Shutdown(context.Context) error
	Close() error
}

// load reads the files and validates the configurations, before anything starts.
func (all *gatewayFlags) load(log *slog.Logger) (loaded gateways, _ error) {
	for i, f := range all {
		if f == (protocolFlags{}) { // none of this protocol's flags is given
			continue
		}
		g, err := f.load(protocols[i], log)
		if err != nil {
			return nil, err
		}
		loaded = append(loaded, g)
	}
	return loaded, loaded.checkAddresses()
}

// checkAddresses refuses two flags with the same address.
func (all gateways) checkAddresses() error {
	flags := map[string]string{} // by address
	for _, g := range all {
		for _, port := range []struct{ flag, address string }{{g.name, g.gatewayEnv.address}, {g.name + "-ws", g.web.address}} {
			if other, taken := flags[port.address]; taken {
				return fmt.Errorf("%w: -%s and -%s have the same address", cmdline.ErrUsage, other, port.flag)
			}
			if port.address != "" && !strings.HasSuffix(port.address, ":0") { // port 0 picks a free port, so it never collides
				flags[port.address] = port.flag
			}
		}
	}
	return nil
}

// load reads and validates one gateway's configuration. It validates twice, first with insecure use allowed, so that
// missing security gets an error of its own.
func (f protocolFlags) load(p protocol, log *slog.Logger) (*gateway, error) {
	if f.address == "" && f.web == (webFlags{}) {
		return nil, fmt.Errorf("%w: -%s-config and -%[2]s-allow-insecure need -%[2]s", cmdline.ErrUsage, p.name)
	}
	config, err := p.load(f.file, log)
	if err != nil {
		return nil, fmt.Errorf("-%s-config: %w", p.name, err)
	}

	env := gatewayEnv{address: f.address, allowInsecure: true, log: log}
	if err := config.validate(env); err != nil {
		return nil, fmt.Errorf("-%s: %w", p.name, err)
	}
	env.allowInsecure = f.allowInsecure
	if config.validate(env) != nil {
		return nil, fmt.Errorf("-%s %s: other machines reach this address, so it needs %s, or -%[1]s-allow-insecure", p.name, f.address, p.securityNeeded)
	}

	if err := f.web.check(p, config, env); err != nil {
		return nil, err
	}
	return &gateway{protocol: p, gatewayEnv: env, web: f.web, config: config}, nil
}

// forEachConcurrently calls do for all gateways concurrently, so that their waits for an unavailable cluster do not add
// up.
func (all gateways) forEachConcurrently(do func(*gateway) error) error {
	errs := make([]error, len(all))
	var calls sync.WaitGroup
	for i, g := range all {
		calls.Go(func() { errs[i] = do(g) })
	}
	calls.Wait()
	return errors.Join(errs...)
}

// start starts all gateways or none, on a cluster or on a node. brokers is the brokers' configuration for ZooKeeper,
// whose login the gateways use too.
func (all gateways) start(ctx context.Context, cluster *mq.Cluster, node *mq.Node, brokers zk.ClientConfig) error {
	err := all.forEachConcurrently(func(g *gateway) error {
		g.gatewayEnv.cluster = cluster
		g.gatewayEnv.node = node
		g.gatewayEnv.zookeeper = zk.ClientConfig{SASL: brokers.SASL, Auth: brokers.Auth}
		running, err := g.config.start(ctx, g.gatewayEnv)
		if err != nil {
			return fmt.Errorf("-%s: %w", g.name, err)
		}
		g.running = running
		return g.serveWeb()
	})
	if err != nil {
		all.shutdown(context.WithoutCancel(ctx))
	}
	return err
}

// addrs returns the gateways' part of the line "ready …", which the command prints once it serves.
func (all gateways) addrs() (text string) {
	for _, g := range all {
		if g.gatewayEnv.address != "" {
			text += fmt.Sprintf(" %s=%s", g.name, g.running.Addr())
		}
		if g.web.address != "" {
			text += fmt.Sprintf(" %s-ws=%s", g.name, g.web.address)
		}
	}
	return text
}

func (all gateways) health() (err error) {
	for _, g := range all {
		err = cmp.Or(err, g.running.Health())
	}
	return err
}

// attachMonitor adds the gateways to the health and the metrics of s.
func (all gateways) attachMonitor(m *monitor, s healthChecker, metrics http.Handler) *http.ServeMux {
	routes := m.attach(withGateways{s, all}, metrics)
	for _, g := range all {
		routes.Handle("/metrics/"+g.name, g.running.MetricsHandler())
	}
	return routes
}

// withGateways is healthy only if its gateways are too. It is ready without them: a fault of a gateway's topics shows
// on all nodes at once, and must neither take their brokers out of a load balancer nor block a rolling restart.
type withGateways struct {
	healthChecker
	gateways gateways
}

func (w withGateways) Health() error { return cmp.Or(w.healthChecker.Health(), w.gateways.health()) }

// shutdown lets the gateways that run save their clients' state, for which they need the brokers.
func (all gateways) shutdown(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, gatewayShutdownTimeout)
	defer cancel()
	_ = all.forEachConcurrently(func(g *gateway) error {
		if g.running == nil {
			return nil
		}
		if err := g.running.Shutdown(ctx); err != nil { // this is no worse than a kill, which loses nothing that was acknowledged
			g.gatewayEnv.log.Warn("the "+strings.ToUpper(g.name)+" gateway has stopped abruptly", "err", err)
		}
		return nil
	})
}

// nodeWithGateways ends its gateways before its node.
type nodeWithGateways struct {
	*mq.Node
	gateways gateways
}

func (n nodeWithGateways) Shutdown(ctx context.Context) error {
	n.gateways.shutdown(ctx)
	return n.Node.Shutdown(ctx)
}

func (n nodeWithGateways) Close() error {
	return errors.Join(n.gateways.forEachConcurrently(func(g *gateway) error { return g.running.Close() }), n.Node.Close())
}
