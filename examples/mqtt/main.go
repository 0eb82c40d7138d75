// Mqtt serves devices over TCP and WebSocket. A Kafka consumer reads their temperatures, and a Kafka producer switches
// the fan of a room that is too warm.
//
//	go run .
//	mosquitto_sub -t 'rooms/+/fan' -v
//	mosquitto_pub -t rooms/attic/temperature -m 31
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/coder/websocket"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

func main() {
	tcp := flag.String("tcp", "127.0.0.1:1883", "address for MQTT over TCP")
	web := flag.String("web", "127.0.0.1:8083", "address for MQTT over WebSocket, at the path /mqtt")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *tcp, *web, os.Stdout); err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, tcp, web string, out io.Writer) error {
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1})
	if err != nil {
		return err
	}
	defer cluster.Close()
	routes := []mqtt.Route{{Filter: "rooms/+/temperature", Topic: "temperatures"}}
	gateway, err := mqtt.Start(ctx, mqtt.Config{Cluster: cluster, Address: tcp, Routes: routes})
	if err != nil {
		return err
	}
	defer gateway.Close() // with a DataDir, Shutdown spares subscribers some redeliveries

	listener, err := net.Listen("tcp", web)
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.Handle("GET /mqtt", overWebSocket(gateway))
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	defer server.Close()
	go server.Serve(listener)

	fmt.Fprintf(out, "tcp://%s ws://%s/mqtt\n", gateway.Addr(), listener.Addr())
	return switchFans(ctx, cluster, out)
}

// overWebSocket hands each WebSocket to the gateway. Accept refuses the pages of other sites, unless OriginPatterns
// names them.
func overWebSocket(gateway *mqtt.Gateway) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		socket, err := websocket.Accept(w, r, &websocket.AcceptOptions{Subprotocols: []string{"mqtt"}})
		if err != nil {
			return // Accept has responded
		}
		// This is ServeConn, with the request's TLS state and remote address. It returns when the connection has ended.
		gateway.ServeUpgraded(websocket.NetConn(r.Context(), socket, websocket.MessageBinary), r)
	}
}

// switchFans knows only Kafka: a record's key is the MQTT topic, and its value is the payload.
func switchFans(ctx context.Context, cluster *mq.Cluster, out io.Writer) error {
	client, err := cluster.Connect(ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	producer, err := client.NewProducer(mq.ProducerConfig{})
	if err != nil {
		return err
	}
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"temperatures"}})
	if err != nil {
		return err
	}
	for record, err := range consumer.Records(ctx) {
		if err != nil {
			return err
		}
		fmt.Fprintf(out, "%q: %q\n", record.Key, record.Value)
		if degrees, err := strconv.ParseFloat(string(record.Value), 64); err != nil || degrees < 30 {
			continue
		}
		fan := strings.TrimSuffix(string(record.Key), "temperature") + "fan"
		if err := producer.SendSync(ctx, &mq.Record{Topic: "mqtt.messages", Key: []byte(fan), Value: []byte("on")}); err != nil {
			return err
		}
	}
	return nil
}
