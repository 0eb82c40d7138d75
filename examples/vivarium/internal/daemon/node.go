package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"path/filepath"
	"strings"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/cmdline"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// parseNode reads the command line of node and the files that it names. With -survivor it also runs the recovery.
func parseNode(args []string, stderr io.Writer, log *slog.Logger) (cfg mq.NodeConfig, m *monitor, err error) {
	set, stores := cmdline.NewFlags("node"), mq.TLSStores{ClientAuth: tls.RequireAndVerifyClientCert, Logger: log}
	id := set.Uint("id", 0, "this node's place in -hosts, from 1")
	hosts := set.String("hosts", "", "all nodes, with commas: HOST (ports 9092, 2181, 2888), HOST:KAFKA (the others shifted as far) or HOST:KAFKA:ZOOKEEPER:QUORUM")
	set.StringVar(&cfg.DataDir, "data", "", "directory for this node's data")
	set.StringVar(&cfg.ListenHost, "listen", "", "address to listen at, such as 0.0.0.0; empty: this node's in -hosts")
	set.StringVar(&stores.KeyStore, "tls-cert", "", "PEM file with this node's certificate")
	set.StringVar(&stores.KeyFile, "tls-key", "", "PEM file with its private key, if -tls-cert has none")
	set.StringVar(&stores.TrustStore, "tls-ca", "", "PEM file with the authorities of all nodes and clients")
	set.BoolVar(&cfg.AllowInsecure, "allow-insecure", false, "serve other machines without TLS")
	set.BoolVar(&cfg.Server.Bootstrap, "new", false, "at the very first start only: a majority begins while other hosts are missing")
	survivor := set.Bool("survivor", false, "once, with all nodes stopped: a majority has lost its disks for good, and the cluster goes on from what this node has")
	kafkaConfig := set.String("kafka-config", "", "a server.properties with the broker's settings; id, directories, zookeeper.connect and the first listener's address do not count")
	m = newMonitor(set)
	switch err = cmdline.Parse(set, args, stderr); {
	case err != nil:
	case *id == 0 || *id > math.MaxInt32 || *hosts == "" || cfg.DataDir == "":
		err = fmt.Errorf("%w: node needs -id (from 1), -hosts and -data", cmdline.ErrUsage)
	case stores.KeyStore != "" && stores.TrustStore != "":
		cfg.TLS, err = stores.Load()
	case stores.KeyStore+stores.KeyFile+stores.TrustStore != "":
		err = fmt.Errorf("%w: TLS needs both -tls-cert and -tls-ca", cmdline.ErrUsage)
	}
	if err != nil {
		return cfg, nil, err
	}
	cfg.ID, cfg.Hosts, cfg.Logger = int32(*id), strings.Split(*hosts, ","), log
	settings, err := loadProperties(*kafkaConfig, log, (*mq.FileConfig).NodeConfig)
	if err != nil {
		return cfg, nil, err
	}
	cfg.Broker, cfg.Server.SASLUsers = settings.Broker, settings.Server.SASLUsers
	if *survivor {
		err = recoverNode(&cfg)
	}
	return cfg, m, err
}

// recoverNode turns a stopped node's znodes into a new ensemble, and returns errRecovered. The node does not start, so
// nobody can leave the flag in a service's command line.
func recoverNode(cfg *mq.NodeConfig) error {
	id := int64(cfg.ID)
	_, err := zk.Recover(zk.Config{ID: id, Servers: []zk.ServerSpec{{ID: id, Peer: "localhost:0"}}, DataDir: filepath.Join(cfg.DataDir, fmt.Sprint("zk-", id))})
	return cmp.Or(err, errRecovered)
}

var errRecovered = errors.New("recovered: start this node without -survivor, and the others with empty directories")

// Node runs a ZooKeeper server and a broker of a cluster of several machines in the foreground.
func Node(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	log := newLog(stderr)
	cfg, monitor, err := parseNode(args, stderr, log)
	if errors.Is(err, errRecovered) {
		fmt.Fprintln(stdout, err)
		return nil
	}
	if err != nil {
		return err
	}
	stop, err := monitor.listen(log)
	if err != nil {
		return err
	}
	defer stop()
	manager := findManager(log)
	manager.notify("STATUS=waits for the other nodes")
	n, err := mq.StartNode(ctx, cfg)
	if err != nil {
		return unlessStopped(ctx, err, log)
	}
	monitor.attach(n, n.Broker().MetricsHandler()).Handle("/metrics/zookeeper", n.Server().MetricsHandler())
	addrs := fmt.Sprintf("zookeeper=%s kafka=%s", n.Server().Addrs()[0], strings.Join(n.Broker().Addrs(), ","))
	return serve(ctx, service{
		stoppable: n, manager: manager, timeout: brokerShutdownTimeout,
		ready: func() (string, error) { return addrs, nil },
		state: func() string { return statusLine(n.Health(), "serves "+addrs) },
	}, stdout, log)
}
