// Mqtt serves devices over TCP and WebSocket. A consumer group stores their temperatures in SQLite, each exactly once,
// and switches the fan of a room that is too warm.
//
//	go run .
//	mosquitto_sub -t 'rooms/+/fan' -v
//	mosquitto_pub -t rooms/attic/temperature -m 31
//	sqlite3 data/rooms.db 'SELECT * FROM readings'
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
	"path/filepath"
	"syscall"
	"time"

	"github.com/coder/websocket"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

func main() {
	tcp := flag.String("tcp", "127.0.0.1:1883", "address for MQTT over TCP")
	web := flag.String("web", "127.0.0.1:8083", "address for MQTT over WebSocket, at the path /mqtt")
	dir := flag.String("data", "data", "directory for the broker and the database")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *dir, *tcp, *web, os.Stdout); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, dir, tcp, web string, out io.Writer) error {
	client, err := mq.Open(ctx, "file:"+filepath.Join(dir, "broker"))
	if err != nil {
		return err
	}
	defer client.Close()
	db, err := openDatabase(ctx, filepath.Join(dir, "rooms.db"))
	if err != nil {
		return err
	}
	defer db.Close()

	return client.Run(ctx, func(ctx context.Context) error {
		routes := []mqtt.Route{{Filter: "rooms/+/temperature", Topic: "temperatures"}}
		gateway, err := mqtt.Start(ctx, mqtt.Config{Cluster: client.Embedded(), Address: tcp, Routes: routes})
		if err != nil {
			return err
		}
		defer gateway.Close() // Shutdown would spare subscribers some redeliveries
		if err := startSink(client, db); err != nil {
			return err
		}
		return serveWeb(ctx, gateway, web, out)
	})
}

// serveWeb serves MQTT over WebSocket until ctx ends.
func serveWeb(ctx context.Context, gateway *mqtt.Gateway, web string, out io.Writer) error {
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
	<-ctx.Done()
	return nil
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
