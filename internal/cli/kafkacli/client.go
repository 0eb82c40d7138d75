package kafkacli

import (
	"cmp"
	"errors"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/mq"
)

// This file turns the properties of Kafka's Java clients, from a command's files and flags, into the configurations of
// our client, producer and consumer.
//
// A call is one run of a command, and a settings holds its properties. The accessors of settings return a default for a
// bad value. They and refuse keep the first error in settings.err, which each function here returns at its end.

// clientSettings merges the client's properties. Single properties override the file, and flags that set a property
// override both.
func (c *call) clientSettings() (*settings, error) {
	s, err := c.readSettings("command-config", "command-property")
	if err != nil {
		return nil, err
	}
	s.secretFile = c.flagText("secret-file")
	for _, option := range c.tool.flags {
		// A flag whose help text is "sets KEY" sets the property KEY.
		key, sets := strings.CutPrefix(option.help, "sets ")
		if !sets || !c.hasFlag(option.name()) {
			continue
		}
		value := c.flagText(option.name())
		if key == "group.id" && s.text(key, value) != value { // the properties name another group
			s.refuse(key, "contradicts "+c.flagAsTyped(option.name()))
		}
		s.set(key, value, c.flagAsTyped(option.name()))
	}
	c.timeout = cmp.Or(s.millis("default.api.timeout.ms"), s.millis("max.block.ms"), c.timeout)
	return s, s.err
}

// clientConfig converts properties to the configuration of the connections to the brokers.
func clientConfig(s *settings, clientID string) (mq.ClientConfig, error) {
	cfg, err := mq.ClientConfigFromProperties(s.values)
	if at, ok := errors.AsType[*mq.ConfigError](err); ok {
		return cfg, usagef("%s%v", properties.Place(cmp.Or(at.File, s.givenAt[at.Key]), at.Line, at.Key), at.Err)
	}
	if err != nil {
		return cfg, err
	}

	cfg.TLS, err = cmdline.SecretTLS(s.secretFile, cfg.TLS)
	cfg.ClientID = cmp.Or(cfg.ClientID, clientID)
	cfg.RequestTimeout = cmp.Or(cfg.RequestTimeout, 30*time.Second)
	return cfg, cmp.Or(err, s.err)
}

// connect sets c.client. With --zookeeper, the brokers are those that are registered there.
func (c *call) connect(clientID string) error {
	if !c.clientProps.has(cmdline.JAASOption) {
		c.clientProps.set(cmdline.JAASOption, c.javaOption(cmdline.JAASOption), "KAFKA_OPTS")
	}
	cfg, err := clientConfig(c.clientProps, clientID)
	if err != nil {
		return err
	}
	if c.zookeeper != nil {
		cfg.Seeds, err = c.registeredAddrs()
		if err != nil {
			return err
		}
	}
	if len(cfg.Seeds) == 0 {
		return usagef("--bootstrap-server is missing")
	}

	if c.env.network != nil {
		cfg.Network = c.env.network
	}
	c.setProgressLine(func() string { return "connecting to " + strings.Join(cfg.Seeds, ",") })
	c.client, err = cmdline.ConnectKafka(c.stepContext(), cfg, func(line string) { c.printError(errors.New(line)) })
	c.endStep() // stops the timer that would report a slow request
	c.setActivity("waiting for the brokers")
	return err
}

// adminClientID is the client id of Kafka's admin tools, to which quotas may apply.
const adminClientID = "adminclient-1"

func producerConfig(s *settings) (mq.ProducerConfig, error) {
	codecs := map[string]mq.Compression{"": mq.CompressionGzip} // --compression-codec without a value
	for codec := range mq.CompressionZstd + 1 {
		codecs[codec.String()] = codec
	}

	cfg := mq.ProducerConfig{
		Acks:                enumSetting(s, "acks", "all", map[string]mq.Acks{"all": mq.AcksAll, "-1": mq.AcksAll, "1": mq.AcksLeader, "0": mq.AcksNone}),
		DisableIdempotence:  !s.boolean("enable.idempotence", true),
		Compression:         enumSetting(s, "compression.type", "none", codecs),
		Linger:              s.millis("linger.ms"),
		BatchBytesMax:       min(cmp.Or(s.count("max.request.size"), 1<<20), recordBytesMax),
		BufferBytesMax:      s.count("buffer.memory"),
		InFlightMax:         min(s.count("max.in.flight.requests.per.connection"), 5),
		DeliveryTimeout:     s.millis("delivery.timeout.ms"),
		UnknownTopicTimeout: cmp.Or(s.millis("max.block.ms"), time.Minute),
		TransactionalID:     s.text("transactional.id", ""),
		AutoCreateTopics:    true,
	}

	if cfg.TransactionalID != "" {
		cfg.TransactionTimeout = s.millis("transaction.timeout.ms")
	}
	cfg.Partitioner = partitioner(s)
	return cfg, s.err
}

// partitioner returns the equivalent of the Java class in partitioner.class, or nil for the producer's default.
func partitioner(s *settings) func(*mq.Record, int32, int32) int32 {
	switch className(s.text("partitioner.class", "")) {
	case "", "DefaultPartitioner":
		return nil
	case "RoundRobinPartitioner":
		var turn int32 // a command sends from one goroutine
		return func(_ *mq.Record, partitions, _ int32) int32 {
			chosen := turn % partitions
			turn = chosen + 1
			return chosen
		}
	}
	s.refuse("partitioner.class", unsupportedJavaClass)
	return nil
}

// recordBytesMax is the most that mq.ProducerConfig.BatchBytesMax may be.
const recordBytesMax = 8 << 20

// consumerConfig converts a consumer's properties. reset is the command's default for auto.offset.reset.
func consumerConfig(s *settings, reset string) (mq.ConsumerConfig, error) {
	cfg := mq.ConsumerConfig{
		Group:             s.text("group.id", ""),
		Rack:              s.text("client.rack", ""),
		GroupProtocol:     enumSetting(s, "group.protocol", "classic", map[string]mq.GroupProtocol{"classic": mq.GroupProtocolClassic, "consumer": mq.GroupProtocolConsumer}),
		InstanceID:        s.text("group.instance.id", ""),
		AutoOffsetReset:   enumSetting(s, "auto.offset.reset", reset, map[string]mq.Reset{"earliest": mq.ResetEarliest, "latest": mq.ResetLatest, "none": mq.ResetNone}),
		Isolation:         enumSetting(s, "isolation.level", "read_uncommitted", map[string]mq.Isolation{"read_uncommitted": mq.ReadUncommitted, "read_committed": mq.ReadCommitted}),
		SessionTimeout:    s.millis("session.timeout.ms"),
		HeartbeatInterval: s.millis("heartbeat.interval.ms"),
		RebalanceTimeout:  s.millis("max.poll.interval.ms"),
		FetchWaitMax:      s.millis("fetch.max.wait.ms"),
		FetchBytesMin:     s.count("fetch.min.bytes"),
		FetchBytesMax:     s.count("fetch.max.bytes"),
		PartitionBytesMax: s.count("max.partition.fetch.bytes"),
	}

	if s.boolean("enable.auto.commit", true) && cfg.Group != "" {
		cfg.AutoCommitInterval = cmp.Or(s.millis("auto.commit.interval.ms"), 5*time.Second)
	}
	assignors := map[string]mq.Assignor{"RangeAssignor": mq.RangeAssignor, "RoundRobinAssignor": mq.RoundRobinAssignor}
	classes := commaList(s.text("partition.assignment.strategy", ""))
	for _, class := range classes {
		if a := assignors[className(class)]; a != nil {
			cfg.Assignors = append(cfg.Assignors, a)
		}
	}

	if len(classes) > 0 && len(cfg.Assignors) == 0 {
		s.refuse("partition.assignment.strategy", unsupportedJavaClass)
	}
	return cfg, s.err
}
