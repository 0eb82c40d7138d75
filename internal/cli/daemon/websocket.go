package daemon

import (
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"net"
	"strings"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/internal/cli/wsport"
)

// The MQTT and STOMP gateways can have a WebSocket port for browsers, besides their native TCP port. This file has that
// port's flags, checks and start. A gatewayConfig comes from the gateway's file, and a gatewayEnv has the remaining
// settings, such as the native port's address.

// anyPublicAddress stands for an address that other machines reach. A gateway's configuration is valid with it only if
// the gateway is secured, or insecure use is allowed.
const anyPublicAddress = ":0"

// webFlags are the flags of a gateway's WebSocket port.
type webFlags struct {
	address string // empty: no port
	origins string // with blanks between them
}

func (f *webFlags) addFlags(set *flag.FlagSet, p protocol) {
	usage := "serve " + strings.ToUpper(p.name) + " over WebSocket at `[HOST:]PORT`; a port alone is on 127.0.0.1"
	set.Func(p.name+"-ws", usage, func(at string) (err error) {
		f.address, err = hostAndPort(at)
		return err
	})

	usage = "a `site` such as https://shop.example, whose pages may use -" + p.name + "-ws besides those of localhost; may be repeated"
	set.Func(p.name+"-ws-origin", usage, func(text string) error {
		origin, err := wsport.ParseOrigin(text)
		f.origins += " " + origin
		return err
	})
}

// check refuses a WebSocket port that other machines or the pages of other sites can reach, unless the gateway has TLS
// and logins, or insecure use is allowed. The gateway's own validation has that rule for the native port, so check runs
// it with other addresses in that port's place.
func (f webFlags) check(p protocol, config gatewayConfig, env gatewayEnv) error {
	if f.address == "" && f.origins != "" {
		return fmt.Errorf("%w: -%s-ws-origin needs -%[2]s-ws", cmdline.ErrUsage, p.name)
	}
	if f.address == "" {
		return nil
	}

	needs := fmt.Sprintf("so it needs %s, or -%s-allow-insecure", p.securityNeeded, p.name)
	env.address = f.address
	if config.validate(env) != nil {
		return fmt.Errorf("-%s-ws %s: other machines reach this address, %s", p.name, f.address, needs)
	}

	env.address = anyPublicAddress
	for origin := range strings.FieldsSeq(f.origins) {
		if !wsport.IsLocalOrigin(origin) && config.validate(env) != nil {
			return fmt.Errorf("-%s-ws-origin %s: this site's pages count as other machines, %s", p.name, origin, needs)
		}
	}
	return nil
}

// webConfig is the gatewayConfig of a protocol that has a WebSocket port.
type webConfig interface {
	web() wsport.Config
}

func (c mqttConfig) web() wsport.Config  { return wsport.Config{Protocol: wsport.MQTT, TLS: c.TLS} }
func (c stompConfig) web() wsport.Config { return wsport.Config{Protocol: wsport.STOMP, TLS: c.TLS} }

// nativePortTLS returns the TLS configuration of a gateway's native port, or nil if the gateway has only a WebSocket
// port.
func (s gatewayEnv) nativePortTLS(configured *tls.Config) *tls.Config {
	if s.address == "" {
		return nil
	}
	return configured
}

// serveWeb opens the WebSocket port of a running gateway, if the flags ask for one.
func (g *gateway) serveWeb() error {
	if g.web.address == "" {
		return nil
	}
	l, err := net.Listen("tcp", g.web.address)
	if err != nil {
		return fmt.Errorf("-%s-ws: %w", g.name, err)
	}

	cfg := g.config.(webConfig).web()
	cfg.Gateway = g.running.(wsport.Gateway)
	cfg.Origins = strings.Fields(g.web.origins)
	cfg.Logger = g.gatewayEnv.log
	g.web.address = l.Addr().String()
	g.running = withPort{g.running, wsport.Serve(l, cfg)}
	return nil
}

// withPort closes a WebSocket port after its gateway.
type withPort struct {
	runningGateway
	port *wsport.Port
}

func (w withPort) Shutdown(ctx context.Context) error {
	defer w.port.Close()
	return w.runningGateway.Shutdown(ctx)
}

func (w withPort) Close() error {
	defer w.port.Close()
	return w.runningGateway.Close()
}
