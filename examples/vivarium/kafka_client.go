package main

import (
	"fmt"
	"os"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/mq"
)

const (
	commandConfigUsage    = "a Kafka client's properties `file`, for TLS and SASL"
	commandConfigBytesMax = 16 << 20
)

// kafkaClient returns how to reach brokers, with what the file of -command-config says, if there is one.
func kafkaClient(brokers, file string) (cfg mq.ClientConfig, err error) {
	if file != "" {
		if cfg, err = readKafkaClient(file); err != nil {
			return cfg, fmt.Errorf("-command-config %s: %w", file, err)
		}
	}
	if brokers != "" {
		cfg.Seeds = strings.Split(brokers, ",")
	}
	return cfg, nil
}

func readKafkaClient(name string) (none mq.ClientConfig, err error) {
	file, err := os.Open(name)
	if err != nil {
		return none, err
	}
	defer file.Close()
	text, err := properties.ReadText(file, commandConfigBytesMax)
	if err != nil {
		return none, err
	}
	all, err := properties.Parse(text)
	if err != nil {
		return none, err
	}
	values := map[string]string{}
	for _, p := range all {
		values[p.Key] = p.Value
	}
	return mq.ClientConfigFromProperties(values)
}
