package daemon

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
)

// Console runs "vivarium console", which serves the web console of a cluster that runs elsewhere.
func Console(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	set := cmdline.NewFlags("console")
	cfg := console.Config{Password: rand.Text()}
	brokers := cmdline.ServerFlag(set, "", "host:port[,host:port…] of Kafka brokers", "kafka")
	commandConfig := set.String("command-config", "", cmdline.CommandConfigUsage)
	var secretFile string
	cmdline.SecretFlag(set, &secretFile)
	servers := set.String("zookeeper", "", "host:port[,host:port…] of ZooKeeper servers")
	zookeeperConfig := set.String("client-configuration", "", cmdline.ClientConfigurationUsage)
	jaas := set.String("jaas", "", "a JAAS file whose section Client is the login at ZooKeeper")
	port := set.Uint("port", 8080, "port of 127.0.0.1 for the page; 0: a free one")
	set.BoolVar(&cfg.AllowWrites, "writes", false, "let the console produce records, create topics, change settings, reset offsets, and manage and delete queues")
	checkOnly := addCheckFlag(set)
	logging := addLogFlags(set, slog.LevelInfo)

	err := cmdline.Parse(set, args, stderr)
	switch {
	case err != nil:
		return err
	case *brokers == "" && *servers == "":
		return fmt.Errorf("%w: console needs -kafka or -zookeeper", cmdline.ErrUsage)
	case *port > math.MaxUint16:
		return fmt.Errorf("%w: -port %d is not a port", cmdline.ErrUsage, *port)
	}

	if cfg.Kafka, err = cmdline.KafkaClient(*brokers, *commandConfig, secretFile); err != nil {
		return err
	}
	if cfg.Zookeeper, err = cmdline.ZookeeperClient(*zookeeperConfig, *jaas, secretFile); err != nil {
		return err
	}

	if *servers != "" {
		cfg.Zookeeper.Servers = strings.Split(*servers, ",")
	}
	page, err := console.New(cfg)
	if err != nil {
		return err
	}
	defer page.Close()
	if *checkOnly {
		return reportCheck(stdout, nil)
	}

	l, err := net.Listen("tcp", loopbackAddress(int(*port), 1))
	if err != nil {
		return fmt.Errorf("-port: %w", err)
	}
	defer serveHTTP(l, "console", page, logging.newLog(stderr)).Close()
	fmt.Fprintf(stdout, "ready console=%s\n", loginURL(l, cfg.Password))
	<-ctx.Done()
	return nil
}

// loginURL returns the address that opens a console and logs in. Only stdout may show it: other users of the machine
// can read a service's status, and often its log.
func loginURL(l net.Listener, password string) string {
	return fmt.Sprintf("http://vivarium:%s@%s/", password, l.Addr())
}

// upConsole is the web console that "vivarium up" serves for its own cluster. Without -console-port it does nothing.
type upConsole struct {
	address  string
	cfg      console.Config
	listener net.Listener
	stop     func() // idempotent; set by listen
}

func (c *upConsole) addFlags(set *flag.FlagSet) {
	set.Func("console-port", "serve the web console, with a new password, at this `port` of 127.0.0.1; 0: a free one", func(text string) error {
		port, err := strconv.ParseUint(text, 10, 16)
		if err != nil {
			return errors.New("not a port")
		}
		c.address = loopbackAddress(int(port), 1)
		return nil
	})
	set.BoolVar(&c.cfg.AllowWrites, "console-writes", false, "let the console produce records, create topics, change settings, reset offsets, and manage and delete queues")
	set.BoolVar(&c.cfg.AllowFaults, "console-faults", false, "let the console kill, restart, cut off and slow down brokers and servers")
}

// validate rejects flags that conflict.
func (c *upConsole) validate() error {
	if c.address == "" && (c.cfg.AllowWrites || c.cfg.AllowFaults) {
		return fmt.Errorf("%w: -console-writes and -console-faults need -console-port", cmdline.ErrUsage)
	}
	return nil
}

// listen takes the port before anything is started.
func (c *upConsole) listen() (err error) {
	c.stop = func() {}
	if c.address == "" {
		return nil
	}
	if c.listener, err = net.Listen("tcp", c.address); err != nil {
		return fmt.Errorf("-console-port: %w", err)
	}
	c.stop = func() { _ = c.listener.Close() }
	return nil
}

// network returns the TCP network of the brokers, with fault injection if -console-faults is set.
func (c *upConsole) network() mq.Network {
	if c.cfg.AllowFaults {
		return console.NewFaultNetwork()
	}
	return &struct {
		net.Dialer
		net.ListenConfig
	}{}
}

// serve starts the console, and returns its part of the line "ready …" that the command prints after its start.
func (c *upConsole) serve(cluster *mq.Cluster, log *slog.Logger) string {
	if c.listener == nil {
		return ""
	}
	c.cfg.Cluster = cluster
	c.cfg.Password = rand.Text()
	page, _ := console.New(c.cfg) // cannot fail with a cluster
	server := serveHTTP(c.listener, "console", page, log)
	c.stop = func() {
		_ = server.Close()
		_ = page.Close()
		if c.cfg.AllowFaults && cluster.Ensemble().Leader() == 0 {
			_ = cluster.Close() // injected faults have left no quorum, which a controlled shutdown needs
		}
	}
	return " console=" + loginURL(c.listener, c.cfg.Password)
}

// hint returns the line that tells a person where the console is, or "". It has the password, so it is for stdout.
func (c *upConsole) hint() string {
	if c.listener == nil {
		return ""
	}
	return "The console is at " + loginURL(c.listener, c.cfg.Password) + "\n"
}

func (c *upConsole) close() { c.stop() }
