// Command mqttnull gives the upper bound for the MQTT gateway's benchmarks. It is a server with one goroutine for each
// connection, which acknowledges every packet and keeps nothing.
//
// With -cluster it also starts a broker and a ZooKeeper server in memory, and makes the writes that the gateway's
// guarantees need: it appends each publication before the PUBACK, and holds two ephemeral znodes for each client.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"net"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

const topic = "messages"

// server has the clients of its cluster. Both are nil without -cluster.
type server struct {
	producer  *mq.Producer
	zookeeper *zk.Client
}

func main() {
	withCluster := flag.Bool("cluster", false, "append the publications to a log, and lock the client ids in ZooKeeper")
	flag.Parse()

	ctx := context.Background()
	var s server
	if *withCluster {
		s = startCluster(ctx)
	}

	l := must(net.Listen("tcp", "127.0.0.1:0"))
	fmt.Printf("ready mqtt=%s\n", l.Addr())
	for {
		go s.admit(ctx, must(l.Accept()))
	}
}

func startCluster(ctx context.Context) server {
	cluster := must(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1}))
	client := must(cluster.Connect(ctx))
	check(client.CreateTopic(ctx, mq.TopicSpec{Name: topic}))
	return server{
		producer:  must(client.NewProducer(mq.ProducerConfig{InFlightMax: 1, AwaitCallbacks: true, DisableHooks: true})),
		zookeeper: must(cluster.Ensemble().Connect(ctx)),
	}
}

// admit responds to the CONNECT. Like the gateway, it then continues on a new goroutine, whose stack is small.
func (s server) admit(ctx context.Context, conn net.Conn) {
	reader := &packet.Reader{Source: conn}
	id := must(reader.Read()).(*packet.Connect).ClientID
	s.lock(ctx, id)
	reply(conn, &packet.Connack{})

	go func() {
		s.serve(ctx, conn, reader)
		s.unlock(ctx, id)
	}()
}

func (s server) lock(ctx context.Context, id string) {
	if s.zookeeper != nil {
		must(s.zookeeper.Multi(ctx, zk.CreateOp("/fence-"+id, nil, zk.Ephemeral), zk.CreateOp("/client-"+id, nil, zk.Ephemeral)))
	}
}

func (s server) unlock(ctx context.Context, id string) {
	if s.zookeeper != nil {
		must(s.zookeeper.Multi(ctx, zk.DeleteOp("/fence-"+id, zk.AnyVersion), zk.DeleteOp("/client-"+id, zk.AnyVersion)))
	}
}

// serve acknowledges packets until the client disconnects.
func (s server) serve(ctx context.Context, conn net.Conn, reader *packet.Reader) {
	defer conn.Close()
	for {
		p, _ := reader.Read() // p is nil after an error
		switch p := p.(type) {
		case *packet.Subscribe:
			reply(conn, &packet.Suback{ID: p.ID, Codes: make([]packet.ReasonCode, len(p.Subscriptions))})
		case *packet.Publish:
			s.publish(ctx, conn, p)
		default:
			return
		}
	}
}

func (s server) publish(ctx context.Context, conn net.Conn, p *packet.Publish) {
	if s.producer == nil {
		reply(conn, &packet.Puback{ID: p.ID})
		return
	}

	record := &mq.Record{Topic: topic, Key: []byte(p.Topic), Value: p.Payload}
	check(s.producer.Send(ctx, record, func(_ *mq.Record, err error) {
		check(err)
		reply(conn, &packet.Puback{ID: p.ID})
	}))
}

func reply(conn net.Conn, p packet.Packet) {
	_, _ = conn.Write(packet.Append(nil, packet.V311, p)) // if the write fails, so does the next read
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
