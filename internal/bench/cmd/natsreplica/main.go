// Command natsreplica is the peer in the rows replicas/ and latency/: one of three processes that embed nats-server,
// with streams of three replicas in files.
package main

import (
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/bench/replica"
)

var (
	id        = flag.Int("id", 0, "this server's place in -routes, from 1")
	routes    = flag.String("routes", "", "the URLs of the three servers")
	dir       = flag.String("data", "", "the data directory")
	synced    = flag.Bool("sync", false, "sync each message")
	queues    = flag.Int("queues", 1, "how many streams there are")
	events    = flag.Bool("events", false, "keep the messages and handle none; the default is a work queue")
	patience  = flag.Duration("patience", 10*time.Second, "how long a sender waits before it sends its job again")
	cert      = flag.String("cert", "", "a file with a key and a certificate, for TLS between the servers")
	authority = flag.String("ca", "", "the certificate of that certificate's authority")
)

func main() {
	flag.Parse()
	log.Fatal(run(context.Background()))
}

func run(ctx context.Context) error {
	embedded, err := startServer()
	if err != nil {
		return err
	}
	conn, err := nats.Connect("", nats.InProcessServer(embedded))
	if err != nil {
		return err
	}
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}

	names := replica.Names(*queues)
	var handled atomic.Int64
	for _, name := range names {
		if err := openStream(ctx, js, name, &handled); err != nil {
			return err
		}
	}
	fmt.Printf("ready nats=%s\n", embedded.ClientURL())
	return replica.Serve(queue{embedded, js, names}, &handled)
}

func openStream(ctx context.Context, js jetstream.JetStream, name string, handled *atomic.Int64) error {
	cfg := jetstream.StreamConfig{Name: name, Replicas: 3, Retention: jetstream.WorkQueuePolicy}
	if *events {
		cfg.Retention = jetstream.LimitsPolicy
	}
	err := insist(ctx, time.Second, func(ctx context.Context) error {
		_, err := js.CreateStream(ctx, cfg)
		return err
	})
	if err != nil || *events {
		return err
	}
	return handleJobs(ctx, js, name, handled)
}

func startServer() (*server.Server, error) {
	o := &server.Options{
		ServerName: fmt.Sprint("n", *id), Host: "127.0.0.1", Port: server.RANDOM_PORT, NoLog: true, NoSigs: true,
		JetStream: true, StoreDir: *dir, JetStreamMaxStore: 40 << 30, SyncAlways: *synced, Routes: server.RoutesFromStr(*routes),
	}
	var err error
	if o.Cluster, err = clusterOptions(o.Routes[*id-1]); err != nil {
		return nil, err
	}
	embedded, err := server.NewServer(o)
	if err != nil {
		return nil, err
	}

	embedded.Start()
	if !embedded.ReadyForConnections(20 * time.Second) {
		return nil, errors.New("the server is not ready after 20 s")
	}
	return embedded, nil
}

func clusterOptions(own *url.URL) (server.ClusterOpts, error) {
	port, err := strconv.Atoi(own.Port())
	o := server.ClusterOpts{Name: "bench", Host: own.Hostname(), Port: port}
	if err != nil || *cert == "" {
		return o, err
	}

	o.TLSConfig, err = server.GenTLSConfig(&server.TLSConfigOpts{CertFile: *cert, KeyFile: *cert, CaFile: *authority, Verify: true})
	if err != nil {
		return o, err
	}
	o.TLSConfig.RootCAs = o.TLSConfig.ClientCAs
	o.TLSConfig.MinVersion = tls.VersionTLS13
	return o, nil
}

func handleJobs(ctx context.Context, js jetstream.JetStream, name string, handled *atomic.Int64) error {
	var consumer jetstream.Consumer
	err := insist(ctx, time.Second, func(ctx context.Context) (err error) {
		consumer, err = js.CreateConsumer(ctx, name, jetstream.ConsumerConfig{Durable: name})
		return err
	})
	if err != nil {
		return err
	}

	jobs := make(chan jetstream.Msg, replica.Handlers)
	for range replica.Handlers {
		go func() {
			for job := range jobs {
				handled.Add(1)
				_ = job.Ack() // the job would only come again
			}
		}()
	}
	_, err = consumer.Consume(func(job jetstream.Msg) { jobs <- job })
	return err
}

// insist calls try until it succeeds, for a minute at most. JetStream drops requests while it has no leader, so each
// try has a timeout.
func insist(ctx context.Context, timeout time.Duration, try func(context.Context) error) error {
	for end := time.Now().Add(time.Minute); ; {
		tryCtx, cancel := context.WithTimeout(ctx, timeout)
		err := try(tryCtx)
		cancel()
		if err == nil || time.Now().After(end) {
			return err
		}
		if err := retry.Sleep(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
}

type queue struct {
	embedded *server.Server
	js       jetstream.JetStream
	names    []string
}

func (q queue) Count() int { return len(q.names) }

func (q queue) Send(ctx context.Context, i int, job []byte) error {
	return insist(ctx, *patience, func(ctx context.Context) error {
		_, err := q.js.Publish(ctx, q.names[i], job)
		return err
	})
}

func (q queue) Leads(context.Context) (bool, error) {
	return q.embedded.JetStreamIsStreamLeader(server.DEFAULT_GLOBAL_ACCOUNT, replica.Name), nil
}
