package daemon

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/internal/address"
	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/mq"
)

// With -secret-file, every port of a node must authenticate its clients, on loopback too. The node's own three ports
// (Kafka, ZooKeeper and quorum) use mutual TLS that is derived from the secret. Devices, probes and other Kafka clients
// do not have the secret, so each further port needs logins of its own, or an explicit flag such as
// -mqtt-allow-insecure.

var errMetricsWithoutSecret = fmt.Errorf("%w: -metrics-allow-insecure needs -secret-file", cmdline.ErrUsage)

// secretOf returns the file with the secret that mq.Open keeps in a node's directory, or "" if there is none.
func secretOf(dir string) string {
	file := filepath.Join(dir, address.OwnSecretFile)
	if info, err := os.Stat(file); dir == "" || err != nil || info.IsDir() {
		return ""
	}
	return file
}

// applySecret gives the node its secret, and refuses settings that would leave a port without authentication.
func (f *nodeFlags) applySecret(cfg *mq.NodeConfig, all gateways) (err error) {
	n := &f.nodeOnly
	if len(cfg.Hosts) > 0 && cfg.TLS == nil && !cfg.AllowInsecure {
		n.secretFile = cmp.Or(n.secretFile, secretOf(cfg.DataDir))
	}
	switch {
	case n.secretFile == "" && n.insecureMetrics:
		return errMetricsWithoutSecret
	case n.secretFile == "":
		return nil
	case cfg.ID < 1 || int(cfg.ID) > len(cfg.Hosts):
		return fmt.Errorf("%w: -secret-file needs -hosts, and this node's place there as -id", cmdline.ErrUsage)
	case cfg.TLS != nil || cfg.AllowInsecure:
		return fmt.Errorf("%w: -secret-file cannot be used with -tls-* or -allow-insecure", cmdline.ErrUsage)
	}

	if err := checkPortsAuthenticate(cfg.Broker.Listeners, all); err != nil {
		return err
	}
	// Metrics name topics, groups and hosts, so by default the monitoring port serves only the health probes.
	f.monitor.probesOnly = !n.insecureMetrics

	cfg.TLS, err = mq.SecretTLS(n.secretFile, cfg.Hosts[cfg.ID-1])
	return err
}

// applySecret gives the servers and brokers of "vivarium up" their secret, by the rules of a node.
func (f *upFlags) applySecret(s *upSettings, all gateways) (err error) {
	f.secretFile = cmp.Or(f.secretFile, secretOf(f.data))
	if f.secretFile == "" && f.insecureMetrics {
		return errMetricsWithoutSecret
	}
	if f.secretFile == "" {
		return nil
	}
	if err := checkPortsAuthenticate(s.broker.Listeners, all); err != nil {
		return err
	}
	f.monitor.probesOnly = !f.insecureMetrics

	s.secure, err = mq.SecretTLS(f.secretFile, "127.0.0.1")
	s.broker.Listeners[0].TLS = s.secure
	return err
}

// checkPortsAuthenticate refuses further listeners and gateways that would admit any client.
func checkPortsAuthenticate(listeners []mq.Listener, all gateways) error {
	if err := checkListenersAuthenticate(listeners); err != nil {
		return fmt.Errorf("-secret-file: %w", err)
	}
	for _, g := range all {
		if !g.gatewayEnv.allowInsecure && !g.authenticatesClients(listeners) {
			return fmt.Errorf("-%s: the secret does not secure this port, so it needs %s, or -%[1]s-allow-insecure", g.name, g.securityNeeded)
		}
	}
	return nil
}

func checkListenersAuthenticate(listeners []mq.Listener) error {
	if len(listeners) == 0 {
		return nil
	}
	if listeners[0].TLS != nil {
		return errors.New("the first listener gets its TLS from the secret, so its settings must give it none")
	}
	for _, l := range listeners[1:] {
		needsCertificate := l.TLS != nil && l.TLS.ClientAuth == tls.RequireAndVerifyClientCert
		if l.SASL == nil && !needsCertificate {
			return fmt.Errorf("the listener at %s would admit any client: give it SASL or ssl.client.auth=required", l.Address)
		}
	}
	return nil
}

// authenticatesClients reports whether the gateway has TLS and logins. MQTT has users of its own, and the other
// gateways check passwords at a listener of the broker.
func (g *gateway) authenticatesClients(brokerListeners []mq.Listener) bool {
	// Validation demands security only on an address that other machines reach, so pretend to have one.
	exposed := g.gatewayEnv
	exposed.address = anyPublicAddress
	_, hasOwnUsers := g.config.(mqttConfig)
	return g.config.validate(exposed) == nil && (hasOwnUsers || slices.ContainsFunc(brokerListeners, takesPasswords))
}

func takesPasswords(l mq.Listener) bool {
	return l.SASL != nil && slices.ContainsFunc(l.SASL.Mechanisms, func(name string) bool { return name != "OAUTHBEARER" })
}
