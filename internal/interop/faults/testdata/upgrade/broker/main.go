// Command broker is one broker in a process. TestUpgrade builds it with each version
// of the module, so it uses only what all of them have.
package main

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

func main() {
	id := flag.Int("id", 0, "broker.id")
	listen := flag.String("listen", "", "host:port")
	dir := flag.String("data", "", "directory")
	zookeeper := flag.String("zookeeper", "", "host:port,…")
	session := flag.Duration("session", 4*time.Second, "zookeeper.session.timeout.ms")
	retention := flag.Duration("retention", 0, "log.retention.ms, and twice log.retention.check.interval.ms")
	flag.Parse()
	if err := run(mq.Config{
		BrokerID:                  int32(*id),
		Listeners:                 []mq.Listener{{Address: *listen}},
		DataDir:                   *dir,
		Zookeeper:                 zk.ClientConfig{Servers: strings.Split(*zookeeper, ",")},
		ZookeeperSessionTimeout:   *session,
		LogSegmentBytes:           1 << 20, // so that there are several
		LogRetentionCheckInterval: *retention / 2,
		LogRetention:              *retention,
		Logger:                    slog.New(slog.NewTextHandler(os.Stderr, nil)),
	}); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// run serves until SIGTERM, or until the broker cannot go on.
func run(cfg mq.Config) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	b, err := mq.StartBroker(ctx, cfg)
	if err != nil {
		return err
	}
	fmt.Println("ready", b.Addr())
	select {
	case <-ctx.Done():
	case <-b.Done():
		return b.Err()
	}
	ending, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	return b.Shutdown(ending)
}
