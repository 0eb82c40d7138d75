package daemon

import (
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"strings"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/cmdline"
	"github.com/vivarium-go/vivarium/mq/console"
)

// Console serves the console of a cluster that runs elsewhere.
func Console(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	set, cfg := cmdline.NewFlags("console"), console.Config{}
	brokers := set.String("kafka", "", "host:port[,host:port…] of Kafka brokers")
	commandConfig := set.String("command-config", "", cmdline.CommandConfigUsage)
	servers := set.String("zookeeper", "", "host:port[,host:port…] of ZooKeeper servers")
	secure := set.String("client-configuration", "", cmdline.ClientConfigurationUsage)
	jaas := set.String("jaas", "", "a JAAS file whose section Client is the login at ZooKeeper")
	port := set.Uint("port", 8080, "port of 127.0.0.1 for the page, which has no login; 0: a free one")
	set.BoolVar(&cfg.AllowWrites, "writes", false, "let the console produce records and redrive dead letters")
	err := cmdline.Parse(set, args, stderr)
	switch {
	case err != nil:
		return err
	case *brokers == "" && *servers == "":
		return fmt.Errorf("%w: console needs -kafka or -zookeeper", cmdline.ErrUsage)
	case *port > math.MaxUint16:
		return fmt.Errorf("%w: -port %d is no port", cmdline.ErrUsage, *port)
	}
	if cfg.Kafka, err = cmdline.KafkaClient(*brokers, *commandConfig); err != nil {
		return err
	}
	if cfg.Zookeeper, err = cmdline.ZookeeperClient(*secure, *jaas); err != nil {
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
	l, err := net.Listen("tcp", address(int(*port), 1))
	if err != nil {
		return fmt.Errorf("-port: %w", err)
	}
	defer serveHTTP(l, "console", page, newLog(stderr)).Close()
	fmt.Fprintf(stdout, "ready console=http://%s/\n", l.Addr())
	<-ctx.Done()
	return nil
}
