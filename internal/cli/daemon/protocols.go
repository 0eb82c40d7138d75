package daemon

import (
	"context"
	"log/slog"
	"maps"
	"sync"

	"github.com/vivarium-go/vivarium/internal/cli/gatewayfile"
	"github.com/vivarium-go/vivarium/internal/cli/mqttcli"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/mq/stomp"
)

// This file adapts the MQTT, AMQP and STOMP gateways to one interface, gatewayConfig. For each protocol, a load
// function reads the file of -PROTOCOL-config, and withEnv adds what comes from flags and from the running cluster.
//
// A protocol's native port is its ordinary port, as opposed to its WebSocket port.

// protocol is one kind of gateway.
type protocol struct {
	name           string // of its flag
	port           int    // the usual one
	fileContents   string // what the configuration file holds, for the help text
	securityNeeded string // what the gateway needs to serve other machines, for an error message
	// load reads a file, or returns the defaults if the path is empty.
	load func(path string, log *slog.Logger) (gatewayConfig, error)
	// hasWeb says that the protocol has a WebSocket port, and that the result of load is a webConfig.
	hasWeb bool
}

var protocols = [...]protocol{
	{"mqtt", 1883, "TLS, routes, users, rules and limits", "an -mqtt-config with TLS and users", loadMQTT, true},
	{"amqp", 5672, "TLS, virtual hosts, definitions and limits", "an -amqp-config with TLS, and brokers with logins", loadAMQP, false},
	{"stomp", 61613, "TLS, virtual hosts, definitions and limits", "a -stomp-config with TLS, and brokers with logins", loadSTOMP, true},
}

// gatewayConfig is a gateway's parsed configuration file.
type gatewayConfig interface {
	validate(gatewayEnv) error
	start(context.Context, gatewayEnv) (runningGateway, error)
}

type mqttConfig struct {
	mqtt.Config
	source *mqttcli.Source // nil without a file
}

func loadMQTT(path string, log *slog.Logger) (gatewayConfig, error) {
	if path == "" {
		return mqttConfig{}, nil
	}
	source, err := mqttcli.Load(path, log)
	if err != nil {
		return nil, err
	}
	return mqttConfig{source.Config(), source}, nil
}

func (c mqttConfig) withEnv(s gatewayEnv) mqtt.Config {
	c.Address = s.address
	c.AllowInsecure = s.allowInsecure
	c.Logger = s.log
	c.Cluster = s.cluster
	c.Node = s.node
	c.Zookeeper = s.zookeeper
	c.TLS = s.nativePortTLS(c.TLS)
	return c.Config
}

func (c mqttConfig) validate(s gatewayEnv) error { return c.withEnv(s).Validate() }

func (c mqttConfig) start(ctx context.Context, s gatewayEnv) (runningGateway, error) {
	g, err := mqtt.Start(ctx, c.withEnv(s))
	if err != nil || c.source == nil {
		return g, err
	}

	watching, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var watcher sync.WaitGroup
	watcher.Go(func() { c.source.Watch(watching, g.Disconnect) })
	return watchedMQTT{g, func() {
		cancel()
		watcher.Wait()
	}}, nil
}

// watchedMQTT is a gateway whose file is read again when it changes.
type watchedMQTT struct {
	*mqtt.Gateway
	stopWatching func()
}

func (g watchedMQTT) Shutdown(ctx context.Context) error {
	g.stopWatching()
	return g.Gateway.Shutdown(ctx)
}

func (g watchedMQTT) Close() error {
	g.stopWatching()
	return g.Gateway.Close()
}

// exchangeSettings are the fields that amqp.Config and stomp.Config have in common.
type exchangeSettings struct {
	virtualHosts                                *[]string
	connections, messageBytes, queues, bindings *int
	memoryBytes, userMemoryBytes                *int

	definitions      *[]byte
	skipDefinedUsers *bool
}

// keywords returns the file's keywords for these settings. valid checks the configuration after a keyword has changed
// it. It must not check the definitions or the memory limit per user, which may depend on later lines.
func (s exchangeSettings) keywords(f *gatewayfile.File, valid func() error) map[string]gatewayfile.Keyword {
	return map[string]gatewayfile.Keyword{
		"virtual-host": {Arguments: "NAME", Repeats: true, Apply: func(args []string) error {
			if err := f.Once("virtual-host " + args[0]); err != nil {
				return err
			}
			*s.virtualHosts = append(*s.virtualHosts, args[0])
			return valid()
		}},
		"definitions": {Arguments: "FILE", Apply: func(args []string) error {
			text, err := f.ReadNamed(args[0])
			*s.definitions = []byte(text)
			return err
		}},
		"skip-defined-users": {Apply: func([]string) error {
			*s.skipDefinedUsers = true
			return nil
		}},
		"connections-max":       gatewayfile.Number(s.connections, valid),
		"message-bytes-max":     gatewayfile.Number(s.messageBytes, valid),
		"queues-max":            gatewayfile.Number(s.queues, valid),
		"bindings-max":          gatewayfile.Number(s.bindings, valid),
		"memory-bytes-max":      gatewayfile.Number(s.memoryBytes, valid),
		"user-memory-bytes-max": gatewayfile.Number(s.userMemoryBytes, valid),
	}
}

type amqpConfig amqp.Config

func loadAMQP(path string, log *slog.Logger) (_ gatewayConfig, err error) {
	if path == "" {
		return amqpConfig{}, nil
	}
	var (
		c amqp.Config
		f gatewayfile.File
	)
	valid := func() error {
		soFar := c
		soFar.Definitions = nil
		soFar.SkipDefinedUsers = false
		soFar.UserMemoryBytesMax = 0
		return soFar.Validate()
	}

	keywords := exchangeSettings{
		virtualHosts: &c.VirtualHosts, definitions: &c.Definitions, skipDefinedUsers: &c.SkipDefinedUsers,
		connections: &c.ConnectionsMax, messageBytes: &c.MessageBytesMax, queues: &c.QueuesMax, bindings: &c.BindingsMax,
		memoryBytes: &c.MemoryBytesMax, userMemoryBytes: &c.UserMemoryBytesMax,
	}.keywords(&f, valid)
	maps.Copy(keywords, map[string]gatewayfile.Keyword{
		"channels-max": gatewayfile.Number(&c.ChannelsMax, valid),
		"heartbeat":    gatewayfile.Duration(&c.Heartbeat, valid),
	})
	c.TLS, err = f.Load(path, log, func(text string) error { return f.Parse(text, keywords) })
	return amqpConfig(c), err
}

func (c amqpConfig) withEnv(s gatewayEnv) amqp.Config {
	c.Address = s.address
	c.AllowInsecure = s.allowInsecure
	c.Logger = s.log
	c.Cluster = s.cluster
	c.Node = s.node
	c.Zookeeper = s.zookeeper
	return amqp.Config(c)
}

func (c amqpConfig) validate(s gatewayEnv) error { return c.withEnv(s).Validate() }

func (c amqpConfig) start(ctx context.Context, s gatewayEnv) (runningGateway, error) {
	return amqp.Start(ctx, c.withEnv(s))
}

type stompConfig stomp.Config

func loadSTOMP(path string, log *slog.Logger) (_ gatewayConfig, err error) {
	if path == "" {
		return stompConfig{}, nil
	}
	var (
		c stomp.Config
		f gatewayfile.File
	)
	valid := func() error {
		soFar := c
		soFar.Definitions = nil
		soFar.SkipDefinedUsers = false
		soFar.UserMemoryBytesMax = 0
		return soFar.Validate()
	}

	keywords := exchangeSettings{
		virtualHosts: &c.VirtualHosts, definitions: &c.Definitions, skipDefinedUsers: &c.SkipDefinedUsers,
		connections: &c.ConnectionsMax, messageBytes: &c.MessageBytesMax, queues: &c.QueuesMax, bindings: &c.BindingsMax,
		memoryBytes: &c.MemoryBytesMax, userMemoryBytes: &c.UserMemoryBytesMax,
	}.keywords(&f, valid)
	c.TLS, err = f.Load(path, log, func(text string) error { return f.Parse(text, keywords) })
	return stompConfig(c), err
}

func (c stompConfig) withEnv(s gatewayEnv) stomp.Config {
	c.Address = s.address
	c.AllowInsecure = s.allowInsecure
	c.Logger = s.log
	c.Cluster = s.cluster
	c.Node = s.node
	c.Zookeeper = s.zookeeper
	c.TLS = s.nativePortTLS(c.TLS)
	return stomp.Config(c)
}

func (c stompConfig) validate(s gatewayEnv) error { return c.withEnv(s).Validate() }

func (c stompConfig) start(ctx context.Context, s gatewayEnv) (runningGateway, error) {
	return stomp.Start(ctx, c.withEnv(s))
}
