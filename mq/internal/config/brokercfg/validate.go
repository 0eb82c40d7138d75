package brokercfg

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
)

// violations collects the errors of one validation.
type violations struct{ errs []error }

func (v *violations) addf(format string, args ...any) {
	v.errs = append(v.errs, fmt.Errorf(format, args...))
}

// notNegative records a violation if an integer or a duration is negative.
func (v *violations) notNegative(name string, value reflect.Value) {
	if value.Int() < 0 {
		v.addf("%s is %v, want 0 (its default) or more", name, value)
	}
}

// Validate returns every violation in the configuration, joined into one error, or nil if there is none.
func (c Config) Validate() error {
	if err := errors.Join(c.Violations()...); err != nil {
		return fmt.Errorf("mq: invalid configuration of broker %d: %w", c.BrokerID, err)
	}
	return nil
}

// Violations returns the errors that Validate joins.
func (c Config) Violations() []error {
	var v violations
	if c.BrokerID < AnyID {
		v.addf("BrokerID is %d, want 0 or more, or -1 for any", c.BrokerID)
	}

	exempt := []string{
		"BrokerID", "LogRetention", "LogRetentionBytes", "LogScrubBytesPerSecond", // a negative value has a meaning
		"MaxConnectionCreationRate", "QuotaWindow", // reported by validateSecurity
	}
	for field, value := range reflect.ValueOf(c).Fields() {
		if value.CanInt() && !slices.Contains(exempt, field.Name) {
			v.notNegative(field.Name, value)
		}
	}

	if len(c.Zookeeper.Servers) == 0 {
		v.addf("Zookeeper.Servers is empty, want the address of at least one ZooKeeper server")
	}
	effective := c.WithDefaults()
	if effective.GroupMinSessionTimeout > effective.GroupMaxSessionTimeout {
		v.addf("GroupMinSessionTimeout %v exceeds GroupMaxSessionTimeout %v", effective.GroupMinSessionTimeout, effective.GroupMaxSessionTimeout)
	}

	if effective.GroupConsumerHeartbeatInterval >= effective.GroupConsumerSessionTimeout {
		v.addf("GroupConsumerHeartbeatInterval %v is not below GroupConsumerSessionTimeout %v", effective.GroupConsumerHeartbeatInterval, effective.GroupConsumerSessionTimeout)
	}
	effective.validateConsumerBounds(&v)
	effective.validateListeners(&v)
	effective.validateDirs(&v)
	effective.validateSecurity(&v)
	effective.validateProperties(&v)
	return v.errs
}

// validateListeners checks the listeners' names and addresses. c must have its defaults.
func (c Config) validateListeners(v *violations) {
	names := make(map[string]bool, len(c.Listeners))
	for i, l := range c.Listeners {
		if names[l.Name] {
			v.addf("Listeners[%d]: name %q is used twice", i, l.Name)
		}
		names[l.Name] = true
		host, err := checkHostPort(l.Address)
		if err != nil {
			v.addf("Listeners[%d].Address: %w", i, err)
		}
		if l.Advertised != "" {
			if _, err := checkHostPort(l.Advertised); err != nil {
				v.addf("Listeners[%d].Advertised: %w", i, err)
			}
		}
		_, overTCP := l.Network.(*TCPNetwork)
		exposed := err == nil && overTCP && !loopback.IsHost(host)
		if exposed && l.SASL.TakesUnsignedTokens() {
			v.addf("Listeners[%d].Address %q: %w", i, l.Address, sasl.ErrUnsignedExposed)
		}
		if exposed && !c.IsSecure(&l) && !c.AllowInsecureNonLoopback {
			v.addf("Listeners[%d].Address %q is reachable from other machines without TLS or authentication; set AllowInsecureNonLoopback to permit it", i, l.Address)
		}
	}
	if !names[c.InterBrokerListenerName] {
		v.addf("InterBrokerListenerName %q names no listener", c.InterBrokerListenerName)
	}
}

// checkHostPort validates a host:port with a numeric port and returns the host.
func checkHostPort(addr string) (string, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return "", err
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return "", fmt.Errorf("address %q: port %q is not a number below 65536", addr, port)
	}
	return host, nil
}

func (c *Config) validateDirs(v *violations) {
	if len(c.ExtraDataDirs) > 0 && c.DataDir == "" && c.FS == nil {
		v.addf("ExtraDataDirs is set without DataDir, which means memory")
	}
	seen := map[string]bool{filepath.Clean(c.DataDir): c.DataDir != ""}
	for i, dir := range c.ExtraDataDirs {
		if dir == "" {
			v.addf("ExtraDataDirs[%d] is empty, want a directory", i)
		} else if seen[filepath.Clean(dir)] {
			v.addf("ExtraDataDirs names %s, which is a data directory already", dir)
		}
		seen[filepath.Clean(dir)] = true
	}
}
