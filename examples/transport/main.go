// Command transport runs an ensemble, a cluster and their clients on a transport of its own: Unix sockets in a
// temporary directory. It opens no TCP port.
//
//	go run ./examples/transport
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

func main() {
	if err := run(context.Background(), os.Stdout); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, out io.Writer) error {
	dir, err := os.MkdirTemp("", "sockets") // only this user may connect
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	network := &unixNetwork{dir: dir}

	ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Network: network})
	if err != nil {
		return err
	}
	defer ensemble.Close()
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Network: network, Ensemble: ensemble})
	if err != nil {
		return err
	}
	defer cluster.Close()

	if err := listBrokers(ctx, out, zk.ClientConfig{Network: network, Servers: ensemble.Addrs()}); err != nil {
		return err
	}
	return sendRecord(ctx, out, mq.ClientConfig{Network: network, Seeds: cluster.Addrs()})
}

func listBrokers(ctx context.Context, out io.Writer, cfg zk.ClientConfig) error {
	client, err := zk.Connect(ctx, cfg)
	if err != nil {
		return err
	}
	defer client.Close()
	if err := client.Sync(ctx, "/brokers/ids"); err != nil {
		return err
	}
	ids, _, err := client.Children(ctx, "/brokers/ids")
	if err != nil {
		return err
	}
	fmt.Fprintln(out, "brokers:", ids)
	return nil
}

func sendRecord(ctx context.Context, out io.Writer, cfg mq.ClientConfig) error {
	client, err := mq.Connect(ctx, cfg)
	if err != nil {
		return err
	}
	defer client.Close()
	if err := client.CreateTopic(ctx, mq.TopicSpec{Name: "orders", Partitions: 1, Replicas: 3}); err != nil {
		return err
	}
	producer, err := client.NewProducer(mq.ProducerConfig{})
	if err != nil {
		return err
	}
	defer producer.Close()
	record := &mq.Record{Topic: "orders", Value: []byte("tea")}
	if err := producer.SendSync(ctx, record); err != nil {
		return err
	}
	fmt.Fprintln(out, "replicated at offset", record.Offset)
	return nil
}
