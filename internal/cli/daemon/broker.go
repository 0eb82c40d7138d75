package daemon

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/mq"
)

// brokerShutdownTimeout gives a broker time to close many logs, and is less than the service files' stop timeout.
const brokerShutdownTimeout = 25 * time.Second

// Broker runs one Kafka broker of a server.properties in the foreground. If the file is that of a KRaft server, which
// expects no external ZooKeeper, it runs a node: a broker and a ZooKeeper server in one process.
func Broker(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	set := cmdline.NewFlags("broker")
	f := newNodeFlags(set)
	set.StringVar(&f.sources.File, "config", "", "the server.properties, which may also be the first argument; with process.roles=broker,controller it runs as a node")
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") { // as for kafka-server-start.sh
		args = append([]string{"-config"}, args...)
	}

	if err := cmdline.Parse(set, args, stderr); err != nil {
		return err
	}
	if !f.sources.given() {
		return fmt.Errorf("%w: broker needs -config or -env", cmdline.ErrUsage)
	}

	log := f.log.newLog(stderr)
	file, err := f.sources.load(log)
	if err != nil {
		return err
	}

	if file.KRaft() {
		node, err := buildConfig(file, log, (*mq.FileConfig).NodeConfig)
		if err != nil {
			return err
		}
		return f.run(ctx, node, stdout, log)
	}
	if f.nodeOnly.secretFile != "" || f.nodeOnly.insecureMetrics {
		return fmt.Errorf("%w: -secret-file and -metrics-allow-insecure are for vivarium node with -hosts", cmdline.ErrUsage)
	}
	if f.nodeOnly != (nodeOnlyFlags{}) {
		return fmt.Errorf("%w: -listen, -tls-*, -mqtt*, -amqp*, -stomp*, -new and -survivor are for a file with process.roles=broker,controller", cmdline.ErrUsage)
	}

	file.AllowInsecure = f.allowInsecure
	cfg, err := buildConfig(file, log, (*mq.FileConfig).BrokerConfig)
	if err != nil {
		return err
	}

	// As in Java's ZooKeeper client, -Dzookeeper.sasl.client=false switches the login off.
	if cmdline.JavaOption(os.Getenv, "zookeeper.sasl.client") == "false" {
		cfg.Zookeeper.SASL = nil
	}
	warnOfTemporaryDir(cfg.DataDir, log)
	if *f.check {
		return reportCheck(stdout, cfg.Validate())
	}
	return runBroker(ctx, cfg, f.monitor, stdout, log)
}

// runBroker starts a broker, and serves until ctx ends or the broker fails. monitor serves metrics and health over
// HTTP. It listens first, so that a probe can tell a slow start from a dead process.
func runBroker(ctx context.Context, cfg mq.Config, monitor *monitor, stdout io.Writer, log *slog.Logger) error {
	stopMonitor, err := monitor.listen(log)
	if err != nil {
		return err
	}
	defer stopMonitor()

	restoreOwners := keepOwners(log, append([]string{cfg.DataDir}, cfg.ExtraDataDirs...)...)
	defer restoreOwners()

	manager := findServiceManager(log)
	manager.notify("STATUS=joins the cluster at " + strings.Join(cfg.Zookeeper.Servers, ","))
	b, err := mq.StartBroker(ctx, cfg)
	if err != nil {
		return ignoreIfInterrupted(ctx, err, log)
	}

	monitor.attach(b, b.MetricsHandler())
	addrs := strings.Join(b.Addrs(), ",")
	return serve(ctx, service{
		stoppable: b, manager: manager, timeout: brokerShutdownTimeout,
		ready: func() (string, error) { return "kafka=" + addrs, nil },
		state: func() string { return fmt.Sprintf("broker %d, serves clients at %s", b.ID(), addrs) },
	}, stdout, log)
}
