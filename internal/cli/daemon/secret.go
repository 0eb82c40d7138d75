package daemon

import (
	"crypto/tls"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/mq"
)

// With -secret-file, no port of a node gives anything to an unknown client, on loopback either (R30). The secret closes
// the node's own three ports. Devices, probes and Kafka's other clients cannot have it, so a further port needs logins
// of its own, or a flag that opens it by name.

// closeWithSecret gives the node its secret, and refuses the settings that would leave a port open.
func (f *nodeFlags) closeWithSecret(cfg *mq.NodeConfig, all gateways) (err error) {
	n := &f.nodeOnly
	switch {
	case n.secretFile == "" && n.openMetrics:
		return fmt.Errorf("%w: -metrics-allow-insecure needs -secret-file", cmdline.ErrUsage)
	case n.secretFile == "":
		return nil
	case cfg.ID < 1 || int(cfg.ID) > len(cfg.Hosts):
		return fmt.Errorf("%w: -secret-file needs -hosts, and this node's place there as -id", cmdline.ErrUsage)
	case cfg.TLS != nil || cfg.AllowInsecure:
		return fmt.Errorf("%w: -secret-file does not go with -tls-* or -allow-insecure", cmdline.ErrUsage)
	}

	if err := checkListenersClosed(cfg.Broker.Listeners); err != nil {
		return fmt.Errorf("-secret-file: %w", err)
	}
	for _, g := range all {
		if !g.gatewayEnv.allowInsecure && !g.isClosed(cfg.Broker.Listeners) {
			return fmt.Errorf("-%s: the secret does not close this port, so it needs %s, or -%[1]s-allow-insecure", g.name, g.securityNeeded)
		}
	}
	f.monitor.probesOnly = !n.openMetrics

	cfg.TLS, err = mq.SecretTLS(n.secretFile, cfg.Hosts[cfg.ID-1])
	return err
}

func checkListenersClosed(listeners []mq.Listener) error {
	if len(listeners) == 0 {
		return nil
	}
	if listeners[0].TLS != nil {
		return errors.New("the first listener gets its TLS from the secret, so its settings must give it none")
	}
	for _, l := range listeners[1:] {
		needsCertificate := l.TLS != nil && l.TLS.ClientAuth == tls.RequireAndVerifyClientCert
		if l.SASL == nil && !needsCertificate {
			return fmt.Errorf("the listener at %s would admit anybody: give it SASL or ssl.client.auth=required", l.Address)
		}
	}
	return nil
}

// isClosed reports whether the gateway has what it would need to serve other machines.
func (g *gateway) isClosed(brokerListeners []mq.Listener) bool {
	exposed := g.gatewayEnv
	exposed.address = ":0"
	_, hasOwnUsers := g.config.(mqttConfig)
	return g.config.validate(exposed) == nil && (hasOwnUsers || slices.ContainsFunc(brokerListeners, takesPasswords))
}

func takesPasswords(l mq.Listener) bool {
	return l.SASL != nil && slices.ContainsFunc(l.SASL.Mechanisms, func(name string) bool { return name != "OAUTHBEARER" })
}
