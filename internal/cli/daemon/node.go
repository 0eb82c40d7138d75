package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math"
	"path/filepath"
	"strings"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// A node is a ZooKeeper server and a broker in one process. It can take the place of a KRaft server with both roles,
// and so also accepts such a server's properties.

// nodeFlags are the flags that "vivarium node" shares with "vivarium broker", which also runs a node if it is given the
// file of a KRaft server.
type nodeFlags struct {
	sources       kafkaSources
	monitor       *monitor
	log           *logFlags
	check         *bool
	allowInsecure bool
	nodeOnly      nodeOnlyFlags
}

// nodeOnlyFlags mean nothing to a broker with zookeeper.connect.
type nodeOnlyFlags struct {
	listen, cert, key, ca string
	secretFile            string
	isNew, survivor       bool
	insecureMetrics       bool
	gateways              gatewayFlags
}

func newNodeFlags(set *flag.FlagSet) *nodeFlags {
	f := &nodeFlags{monitor: newMonitor(set), log: addLogFlags(set, slog.LevelInfo), check: addCheckFlag(set)}
	f.sources.addFlags(set)
	set.BoolVar(&f.allowInsecure, "allow-insecure", false, "serve other machines without TLS or logins")
	nodeOnly := &f.nodeOnly
	set.StringVar(&nodeOnly.listen, "listen", "", "address for a node to listen at, such as 0.0.0.0; empty: its own in -hosts. With process.roles it applies to listeners without a host")
	cmdline.SecretFlag(set, &nodeOnly.secretFile)
	set.BoolVar(&nodeOnly.insecureMetrics, "metrics-allow-insecure", false, "with -secret-file, let -metrics serve more than the status of its probes")
	set.StringVar(&nodeOnly.cert, "tls-cert", "", "PEM file with this node's certificate")
	set.StringVar(&nodeOnly.key, "tls-key", "", "PEM file with its private key, if -tls-cert has none")
	set.StringVar(&nodeOnly.ca, "tls-ca", "", "PEM file with the authorities of all nodes and clients")
	set.BoolVar(&nodeOnly.isNew, "new", false, "at the very first start only: let a majority of the nodes start a new cluster while other nodes are missing")
	set.BoolVar(&nodeOnly.survivor, "survivor", false, "recover the cluster from this node's data, after a majority has lost its disks for good; use it once, with all nodes stopped")
	nodeOnly.gateways.addFlags(set)
	return f
}

// apply adds the flags to a node's configuration.
func (f *nodeFlags) apply(cfg *mq.NodeConfig, log *slog.Logger) (err error) {
	nodeOnly := &f.nodeOnly
	cfg.ListenHost = nodeOnly.listen
	cfg.AllowInsecure = f.allowInsecure
	cfg.Server.Bootstrap = nodeOnly.isNew
	cfg.Logger = log
	switch {
	case *f.check && nodeOnly.survivor:
		err = fmt.Errorf("%w: -check cannot be used with -survivor", cmdline.ErrUsage)
	case nodeOnly.cert != "" && nodeOnly.ca != "":
		cfg.TLS, err = mq.TLSStores{KeyStore: nodeOnly.cert, KeyFile: nodeOnly.key, TrustStore: nodeOnly.ca, ClientAuth: tls.RequireAndVerifyClientCert, Logger: log}.Load()
	case nodeOnly.cert+nodeOnly.key+nodeOnly.ca != "":
		err = fmt.Errorf("%w: TLS needs both -tls-cert and -tls-ca", cmdline.ErrUsage)
	}
	return err
}

var errNodeUsage = fmt.Errorf("%w: node needs -id (from 1), -hosts and -data, or a -config with process.roles=broker,controller", cmdline.ErrUsage)

// Node runs a ZooKeeper server and a broker of a cluster of several machines in the foreground.
func Node(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	set := cmdline.NewFlags("node")
	f := newNodeFlags(set)
	id := set.Int("id", -1, "this node's place in -hosts, from 1; without -hosts, its node.id")
	hosts := set.String("hosts", "", "all nodes, with commas: HOST (ports 9092, 2181, 2888), HOST:KAFKA (the others shifted as far) or HOST:KAFKA:ZOOKEEPER:QUORUM; - for a removed node")
	data := set.String("data", "", "directory for this node's data")
	set.StringVar(&f.sources.File, "kafka-config", "", "a server.properties. With -hosts its id, roles, directories, ensemble and first listener's address are ignored; "+
		"without, it describes the whole node by process.roles=broker,controller")
	set.StringVar(&f.sources.File, "config", "", "the same as -kafka-config")
	if err := cmdline.Parse(set, args, stderr); err != nil {
		return err
	}

	// The cluster is described either by -hosts, or by the properties of a KRaft server.
	sources := &f.sources
	if *hosts != "" {
		if *id < 1 || *id > math.MaxInt32 || *data == "" {
			return errNodeUsage
		}
		if sources.given() { // a file's KRaft roles do not count
			sources.Overrides = append(sources.Overrides, "process.roles=")
		}
	} else {
		if !sources.given() {
			return errNodeUsage
		}
		if *id != -1 {
			sources.Overrides = append(sources.Overrides, fmt.Sprint("node.id=", *id))
		}
		if *data != "" {
			sources.Overrides = append(sources.Overrides, "log.dirs="+*data, "metadata.log.dir=")
		}
	}

	log := f.log.newLog(stderr)
	file, err := sources.load(log)
	if err != nil {
		return err
	}
	if *hosts == "" && !file.KRaft() {
		return errNodeUsage
	}

	cfg, err := buildConfig(file, log, (*mq.FileConfig).NodeConfig)
	if err != nil {
		return err
	}

	if *hosts != "" {
		cfg.ID = int32(*id)
		cfg.Hosts = strings.Split(*hosts, ",")
		cfg.DataDir = *data
	}
	return f.run(ctx, cfg, stdout, log)
}

// run serves as a node, or does what -check or -survivor asks for.
func (f *nodeFlags) run(ctx context.Context, cfg mq.NodeConfig, stdout io.Writer, log *slog.Logger) error {
	if err := f.apply(&cfg, log); err != nil {
		return err
	}
	gateways, err := f.nodeOnly.gateways.load(log)
	if err != nil {
		return err
	}
	if err := f.applySecret(&cfg, gateways); err != nil {
		return err
	}

	if len(cfg.Voters) > 0 { // the node is described by a KRaft server's properties
		warnOfTemporaryDir(cmp.Or(cfg.Broker.DataDir, cfg.DataDir), log)
	}
	switch {
	case *f.check:
		return reportCheck(stdout, cfg.Validate())
	case f.nodeOnly.survivor:
		return recoverNode(&cfg, stdout)
	}
	return f.serveNode(ctx, cfg, gateways, stdout, log)
}

// serveNode starts a node and its gateways, and serves until ctx ends, or the node fails or is removed.
func (f *nodeFlags) serveNode(ctx context.Context, cfg mq.NodeConfig, gateways gateways, stdout io.Writer, log *slog.Logger) error {
	stop, err := f.monitor.listen(log)
	if err != nil {
		return err
	}
	defer stop()

	dirs := []string{cfg.DataDir, cfg.Server.DataDir, cfg.Server.DataLogDir, cfg.Broker.DataDir}
	restoreOwners := keepOwners(log, append(dirs, cfg.Broker.ExtraDataDirs...)...)
	defer restoreOwners()

	manager := findServiceManager(log)
	manager.notify("STATUS=waits for the other nodes")
	n, err := mq.StartNode(ctx, cfg)
	if errors.Is(err, mq.ErrNodeRemoved) {
		log.Error("the node does not start", "err", err)
		return cmdline.ExitCode(2) // as for a wrong flag, so that a service manager does not start it again
	}
	if err != nil {
		return ignoreIfInterrupted(ctx, err, log)
	}

	if err := gateways.start(ctx, nil, n, cfg.Broker.Zookeeper); err != nil {
		stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), brokerShutdownTimeout)
		defer cancel()
		return errors.Join(ignoreIfInterrupted(ctx, err, log), n.Shutdown(stopCtx))
	}

	routes := gateways.attachMonitor(f.monitor, n, n.Broker().MetricsHandler())
	routes.Handle("/metrics/zookeeper", n.Server().MetricsHandler())
	addrs := "kafka=" + strings.Join(n.Broker().Addrs(), ",") + gateways.addrs()
	if len(cfg.Hosts) > 0 {
		addrs = fmt.Sprintf("zookeeper=%s %s", n.Server().Addrs()[0], addrs)
	}

	err = serve(ctx, service{
		stoppable: nodeWithGateways{n, gateways}, manager: manager, timeout: brokerShutdownTimeout,
		ready: func() (string, error) { return addrs, nil },
		state: func() string { return statusLine(cmp.Or(n.Health(), gateways.health()), "serves "+addrs) },
	}, stdout, log)
	if errors.Is(err, mq.ErrNodeRemoved) {
		return nil
	}
	return err
}

// recoverNode implements -survivor: it makes a stopped node's znodes the state of a new ensemble. It does not start the
// node, so the flag cannot be left in a service's command line by mistake.
func recoverNode(cfg *mq.NodeConfig, stdout io.Writer) error {
	const serverIDMax = 254
	id := (int64(cfg.ID)+serverIDMax-1)%serverIDMax + 1 // the server's id is the node's, wrapped into 1 to 254
	serverRoot, _ := clusterdir.Roots(vfs.OS, cfg.DataDir)
	dir := filepath.Join(serverRoot, clusterdir.Server.Name(int64(cfg.ID)))
	if _, err := zk.Recover(zk.Config{ID: id, Servers: []zk.ServerSpec{{ID: id, Peer: "localhost:0"}}, DataDir: dir}); err != nil {
		return err
	}
	fmt.Fprintln(stdout, "recovered: start this node without -survivor, and the others with empty directories")
	return nil
}
