package mq

import (
	"fmt"
	"log/slog"
	"maps"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/internal/address"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
)

// brokerConfigOf returns the configuration that a mem:, file: or node: address gives to its broker. It writes no file.
func brokerConfigOf(addr address.Address, log *slog.Logger) (Config, error) {
	settings, err := settingsOf(addr)
	if err != nil {
		return Config{}, err
	}

	// As on Apache Kafka, a topic is created for a producer that asks.
	c := Config{AutoCreateTopicsEnable: true}
	if len(settings) > 0 {
		if err := c.applySettings(settings, log); err != nil {
			return Config{}, err
		}
	}

	if freesHeap(addr, c) {
		setDefault(&c.LogRetentionCheckInterval, min(max(c.LogRetention/10, time.Second), 5*time.Minute))
		if c.Properties["log.roll.ms"] != "" {
			log.Warn("under mem: a segment rolls after a quarter of its topic's retention, even if log.roll.ms is longer")
		}
	}
	return c, nil
}

// settingsOf returns the broker's settings in an address. The option retention is log.retention.ms among them.
func settingsOf(addr address.Address) (map[string]string, error) {
	if addr.Retention == 0 {
		return addr.Settings, nil
	}

	const key = "log.retention.ms"
	for _, name := range configkeys.Find(key).Spellings() {
		if addr.Settings[name] != "" {
			return nil, fmt.Errorf(`mq: open: option "retention" is the same setting as %s: give only one`, name)
		}
	}
	settings := map[string]string{key: strconv.FormatInt(addr.Retention.Milliseconds(), 10)}
	maps.Copy(settings, addr.Settings)
	return settings, nil
}

// freesHeap reports whether a broker is in memory and was given a retention, after which it frees records promptly.
func freesHeap(addr address.Address, c Config) bool { return addr.Dir == "" && c.LogRetention > 0 }

// applySettings validates the settings of an address, and stores them in c.
func (c *Config) applySettings(settings map[string]string, log *slog.Logger) error {
	parsed := configkeys.OfAddress(settings, brokercfg.CheckProperty)
	c.Properties = parsed.Fill(c, withConfigDefaults)
	c.QuotaWindow = parsed.QuotaWindow()
	if key := "zookeeper.connection.timeout.ms"; settings[key] == "" {
		delete(c.Properties, key) // in a file it follows the session timeout, but only its context bounds Open
	}
	if err := c.validateIncomplete(parsed); err != nil {
		return err
	}

	c.file = brokercfg.NewFile(parsed.Written(), c.internal(), withConfigDefaults)
	for _, warning := range parsed.Warnings {
		log.Warn("check a setting in the address", "setting", warning)
	}
	return nil
}
