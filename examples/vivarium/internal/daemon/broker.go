package daemon

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/cmdline"
	"github.com/vivarium-go/vivarium/mq"
)

// brokerShutdownTimeout gives a broker time to close many logs, and is less than the service files' stop timeout.
const brokerShutdownTimeout = 25 * time.Second

// Broker runs one Kafka broker of a server.properties in the foreground.
func Broker(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	set := cmdline.NewFlags("broker")
	path := set.String("config", "", "the server.properties")
	monitor := newMonitor(set)
	if err := cmdline.Parse(set, args, stderr); err != nil {
		return err
	}
	if *path == "" {
		return fmt.Errorf("%w: broker needs -config", cmdline.ErrUsage)
	}
	log := newLog(stderr)
	cfg, err := loadProperties(*path, log, (*mq.FileConfig).BrokerConfig)
	if err != nil {
		return err
	}
	if cmdline.JavaOption(os.Getenv, "zookeeper.sasl.client") == "false" {
		cfg.Zookeeper.SASL = nil
	}
	if strings.HasPrefix(cfg.DataDir, "/tmp/") {
		log.Warn("the system may empty the data directory: set log.dirs to a lasting one", "dir", cfg.DataDir)
	}
	stopMonitor, err := monitor.listen(log)
	if err != nil {
		return err
	}
	defer stopMonitor()
	manager := findManager(log)
	manager.notify("STATUS=joins the cluster at " + strings.Join(cfg.Zookeeper.Servers, ","))
	b, err := mq.StartBroker(ctx, cfg)
	if err != nil {
		return unlessStopped(ctx, err, log)
	}
	monitor.attach(b, b.MetricsHandler())
	addrs := strings.Join(b.Addrs(), ",")
	return serve(ctx, service{
		stoppable: b, manager: manager, timeout: brokerShutdownTimeout,
		ready: func() (string, error) { return "kafka=" + addrs, nil },
		state: func() string { return fmt.Sprintf("broker %d, serves clients at %s", b.ID(), addrs) },
	}, stdout, log)
}

// loadProperties reads a server.properties, converts it with as, and logs its warnings. An empty path means defaults.
func loadProperties[C mq.Config | mq.NodeConfig](path string, log *slog.Logger, as func(*mq.FileConfig) (C, error)) (cfg C, err error) {
	if path == "" {
		return as(new(mq.FileConfig))
	}
	file, err := mq.LoadConfig(path)
	if err != nil {
		return cfg, err
	}
	file.JAASFile, file.Logger = cmdline.JavaOption(os.Getenv, cmdline.JAASOption), log
	cfg, err = as(file)
	for _, w := range file.Warnings {
		log.Warn(w)
	}
	return cfg, err
}
