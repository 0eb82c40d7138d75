package amqp_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
)

// A client of RabbitMQ publishes, and the Go program receives.
func Example() {
	ctx := context.Background()
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Close()
	gateway, err := amqp.Start(ctx, amqp.Config{Cluster: cluster, Address: "127.0.0.1:0"})
	if err != nil {
		log.Fatal(err)
	}
	defer gateway.Shutdown(ctx)

	// Any client will do: give it "amqp://guest:guest@" + gateway.Addr(). This one declares a queue and publishes.
	publish(gateway.Addr(), "orders", "two teas")

	cfg, err := gateway.Queue(ctx, "/", "orders")
	if err != nil {
		log.Fatal(err)
	}
	client, err := cluster.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	queue, err := client.NewQueue(cfg)
	if err != nil {
		log.Fatal(err)
	}
	for message, err := range queue.Messages(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s: %s\n", cfg.Topic, message.Value)
		break
	}
	// Output: amqp.orders: two teas
}

// publish stands in for a client library. It sends all its frames at once, and reads until the gateway hangs up.
func publish(address, queue, body string) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	var w frame.Writer
	w.Method(0, &frame.StartOK{Mechanism: "PLAIN", Response: "\x00guest\x00guest"})
	w.Method(0, &frame.TuneOK{ChannelMax: 1, FrameMax: frame.SizeMin})
	w.Method(0, &frame.Open{VirtualHost: "/"})
	w.Method(1, &frame.ChannelOpen{})
	w.Method(1, &frame.QueueDeclare{Queue: queue, Durable: true})
	w.Method(1, &frame.Publish{Key: queue})
	w.Header(1, len(body), nil)
	w.Body(1, []byte(body), frame.SizeMin)
	w.Method(0, &frame.Close{Code: 200})
	w.Method(0, frame.CloseOK)
	if _, err := conn.Write(append([]byte(frame.Protocol), w.Swap(nil)...)); err != nil {
		log.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, conn); err != nil {
		log.Fatal(err)
	}
}
