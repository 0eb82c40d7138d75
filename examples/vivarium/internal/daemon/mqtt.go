package daemon

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/cmdline"
	"github.com/vivarium-go/vivarium/examples/vivarium/internal/mqttcli"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/zk"
)

// gatewayShutdownTimeout is the gateway's part of the time for a stop. Without a quorum it can save nothing, and the
// broker needs the rest.
const gatewayShutdownTimeout = 5 * time.Second

// mqttFlags are the flags of the MQTT gateway.
type mqttFlags struct {
	address       string // empty: no gateway
	file          string
	allowInsecure bool
}

func (f *mqttFlags) addFlags(set *flag.FlagSet) {
	set.Func("mqtt", "serve MQTT at `[HOST:]PORT`, such as 1883; a port alone is on 127.0.0.1", func(at string) (err error) {
		f.address, err = hostAndPort(at)
		return err
	})
	set.Func("mqtt-config", "a `file` with the TLS, routes, users, rules and limits of -mqtt", func(path string) error {
		if f.file = path; path == "" { // as from a variable that is not set, which must not open the gateway to all
			return errors.New("the name is empty")
		}
		return nil
	})
	set.BoolVar(&f.allowInsecure, "mqtt-allow-insecure", false, "let -mqtt serve other machines without TLS or without a login")
}

// gateway is the MQTT gateway of a command. Without -mqtt it is nil, and its methods do nothing.
type gateway struct {
	cfg     mqtt.Config
	running *mqtt.Gateway // set by start
}

// load reads the file and validates the configuration, before anything starts.
func (f *mqttFlags) load(log *slog.Logger) (g *gateway, err error) {
	if f.address == "" {
		if *f != (mqttFlags{}) {
			err = fmt.Errorf("%w: -mqtt-config and -mqtt-allow-insecure need -mqtt", cmdline.ErrUsage)
		}
		return nil, err
	}
	g = new(gateway)
	if f.file != "" {
		if g.cfg, err = mqttcli.Load(f.file, log); err != nil {
			return nil, fmt.Errorf("-mqtt-config: %w", err)
		}
	}
	g.cfg.Address, g.cfg.AllowInsecure, g.cfg.Logger = f.address, true, log
	if err := g.cfg.Validate(); err != nil {
		return nil, fmt.Errorf("-mqtt: %w", err)
	}
	if g.cfg.AllowInsecure = f.allowInsecure; g.cfg.Validate() != nil {
		return nil, fmt.Errorf("-mqtt %s: other machines reach this address, so it needs an -mqtt-config with TLS and users, or -mqtt-allow-insecure", f.address)
	}
	return g, nil
}

// start starts the gateway on a cluster or on a node, with the brokers' login at the ensemble.
func (g *gateway) start(ctx context.Context, cluster *mq.Cluster, node *mq.Node, brokers zk.ClientConfig) (err error) {
	if g == nil {
		return nil
	}
	g.cfg.Cluster, g.cfg.Node, g.cfg.Zookeeper = cluster, node, zk.ClientConfig{SASL: brokers.SASL, Auth: brokers.Auth}
	if g.running, err = mqtt.Start(ctx, g.cfg); err != nil {
		return fmt.Errorf("-mqtt: %w", err)
	}
	return nil
}

// addr is the gateway's part of the ready line.
func (g *gateway) addr() string {
	if g == nil {
		return ""
	}
	return " mqtt=" + g.running.Addr()
}

func (g *gateway) health() error {
	if g == nil {
		return nil
	}
	return g.running.Health()
}

// monitored adds the gateway to the health and the metrics of s.
func (g *gateway) monitored(m *monitor, s healthChecker, metrics http.Handler) *http.ServeMux {
	if g == nil {
		return m.attach(s, metrics)
	}
	routes := m.attach(withGateway{s, g}, metrics)
	routes.Handle("/metrics/mqtt", g.running.MetricsHandler())
	return routes
}

// withGateway is healthy only if its gateway is too. It is ready without it: a fault of the gateway's topics shows on
// all nodes at once, and must neither take their brokers out of a load balancer nor block a rolling restart.
type withGateway struct {
	healthChecker
	gateway *gateway
}

func (w withGateway) Health() error { return cmp.Or(w.healthChecker.Health(), w.gateway.health()) }

// shutdown lets the gateway save its sessions, for which it needs the brokers.
func (g *gateway) shutdown(ctx context.Context) {
	if g == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, gatewayShutdownTimeout)
	defer cancel()
	if err := g.running.Shutdown(ctx); err != nil { // as after a kill, which loses nothing that was acknowledged
		g.cfg.Logger.Warn("the MQTT gateway has stopped abruptly", "err", err)
	}
}

// nodeWithGateway ends its gateway before its node.
type nodeWithGateway struct {
	*mq.Node
	gateway *gateway
}

func (n nodeWithGateway) Shutdown(ctx context.Context) error {
	n.gateway.shutdown(ctx)
	return n.Node.Shutdown(ctx)
}

func (n nodeWithGateway) Close() error {
	if n.gateway == nil {
		return n.Node.Close()
	}
	return errors.Join(n.gateway.running.Close(), n.Node.Close())
}
