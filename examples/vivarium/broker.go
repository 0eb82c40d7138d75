package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// brokerShutdownTimeout leaves a broker time to close many logs, within what the service files wait.
const brokerShutdownTimeout = 25 * time.Second

// broker runs one Kafka broker of a server.properties in the foreground.
func broker(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	set := newFlags("broker")
	path := set.String("config", "", "the server.properties")
	if err := parseFlags(set, args, stderr); err != nil {
		return err
	}
	if *path == "" {
		return fmt.Errorf("%w: broker needs -config", errUsage)
	}
	log := newLog(stderr)
	file, err := loadProperties(*path, log)
	if err != nil {
		return err
	}
	cfg, err := file.BrokerConfig()
	if err != nil {
		return err
	}
	cfg.Logger = log
	if strings.HasPrefix(cfg.DataDir, "/tmp/") {
		log.Warn("the system may empty the data directory: set log.dirs to a lasting one", "dir", cfg.DataDir)
	}
	manager := findManager(log)
	manager.tell("STATUS=joins the cluster at " + strings.Join(cfg.Zookeeper.Servers, ","))
	b, err := mq.StartBroker(ctx, cfg)
	if err != nil {
		return unlessStopped(ctx, err, log)
	}
	addrs := strings.Join(b.Addrs(), ",")
	return serve(ctx, service{
		stoppable: b, manager: manager, timeout: brokerShutdownTimeout,
		ready: func() (string, error) { return "kafka=" + addrs, nil },
		state: func() string { return fmt.Sprintf("broker %d, serves clients at %s", b.ID(), addrs) },
	}, stdout, log)
}

// loadProperties reads a server.properties and logs its warnings.
func loadProperties(path string, log *slog.Logger) (*mq.FileConfig, error) {
	file, err := mq.LoadConfig(path)
	if err != nil {
		return nil, err
	}
	for _, w := range file.Warnings {
		log.Warn(path, "warning", w)
	}
	return file, nil
}
