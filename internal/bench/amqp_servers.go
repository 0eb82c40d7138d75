package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	amqp091 "github.com/rabbitmq/amqp091-go"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/rabbitmq"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
)

// This file starts the servers that the AMQP benchmarks compare, ours and RabbitMQ, and has the client for both.

// An amqpServer is one or three nodes on loopback.
type amqpServer struct {
	addr  string    // of the first node
	began time.Time // when the first process was started, after any build or installation
	stop  func() error

	processes *processes // nil if the server runs in this process
}

func (s *amqpServer) Close() error { return s.stop() }

type amqpStarter func(ctx context.Context, env *Env) (*amqpServer, error)

// startEmbeddedAMQP starts one broker in memory and its gateway in this process, as a test would.
func startEmbeddedAMQP(ctx context.Context, _ *Env) (*amqpServer, error) {
	began := time.Now()
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1})
	if err != nil {
		return nil, err
	}
	gateway, err := amqp.Start(ctx, amqp.Config{Cluster: cluster, Address: "127.0.0.1:0", Network: &tcp{}})
	if err != nil {
		return nil, errors.Join(err, cluster.Close())
	}
	return &amqpServer{addr: gateway.Addr(), began: began, stop: func() error { return errors.Join(gateway.Close(), cluster.Close()) }}, nil
}

// asProcesses returns a starter whose start function runs processes. They are killed if it fails.
func asProcesses(start func(ctx context.Context, env *Env, ps *processes, s *amqpServer) error) amqpStarter {
	return func(ctx context.Context, env *Env) (*amqpServer, error) {
		ps, err := newProcesses(env)
		if err != nil {
			return nil, err
		}
		s := &amqpServer{stop: ps.Close, processes: ps}
		if err := start(ctx, env, ps, s); err != nil {
			return nil, errors.Join(err, ps.Close())
		}
		return s, nil
	}
}

// ourNodes starts one or three processes of the command vivarium, each with a gateway and with data on disk.
func ourNodes(n int) amqpStarter {
	return asProcesses(func(ctx context.Context, env *Env, ps *processes, s *amqpServer) error {
		err := env.buildCommand(ctx)
		if err != nil {
			return err
		}
		s.began = time.Now()
		if n == 1 {
			_, err = ps.start(env.Command, "up", "-servers", "1", "-brokers", "1", "-zk-port", "0", "-kafka-port", "0",
				"-data", filepath.Join(ps.dir, "up"), "-amqp", "127.0.0.1:0")
		} else {
			err = startNodes(ps, env.Command, "node", "-amqp", "127.0.0.1:0")
		}
		// Wait for every node. The first node comes last, so that s.addr ends up as its address.
		for i := n - 1; i >= 0 && err == nil; i-- {
			s.addr, err = ps.all[i].awaitOutput(ctx, `(?m)^ready .*amqp=(\S+)\s`)
		}
		return err
	})
}

// rabbitNodes starts a cluster of RabbitMQ, one node after the other.
func rabbitNodes(n int) amqpStarter {
	return asProcesses(func(ctx context.Context, _ *Env, ps *processes, s *amqpServer) error {
		installation, err := rabbitmq.Install(ctx)
		if errors.Is(err, rabbitmq.ErrUnavailable) {
			return errors.Join(ErrMissing, err)
		}
		addrs, portsErr := freePorts(1 + 2*n)
		if err = errors.Join(err, portsErr); err != nil {
			return err
		}
		mapperAddr := addrs[0] // of Erlang's port mapper
		amqpAddrs, peerAddrs := addrs[1:1+n], addrs[1+n:]
		port := func(addr string) int { return int(netip.MustParseAddrPort(addr).Port()) }

		s.began = time.Now()
		s.addr = amqpAddrs[0]
		if err := ps.startListening(ctx, mapperAddr, installation.Mapper(port(mapperAddr))); err != nil {
			return err
		}
		var seed *rabbitmq.Node // the first node, whose cluster the others join
		for i := range n {
			node := rabbitmq.Node{
				Dir: filepath.Join(ps.dir, fmt.Sprint("node-", i+1)), Seed: seed,
				MapperPort: port(mapperAddr), Port: port(amqpAddrs[i]), DistributionPort: port(peerAddrs[i]),
			}
			if err := os.Mkdir(node.Dir, 0o700); err != nil {
				return err
			}
			command, err := installation.Server(node)
			if err != nil {
				return err
			}
			if err := ps.startListening(ctx, amqpAddrs[i], command); err != nil {
				return err
			}
			if seed == nil {
				seed = &node
			}
		}
		return oneCluster(ctx, amqpAddrs)
	})
}

// oneCluster fails unless all nodes know the first one's exchange. A node that cannot join starts a cluster of its own.
func oneCluster(ctx context.Context, addrs []string) error {
	for i, addr := range addrs {
		c, err := dialAMQP(ctx, addr)
		if err != nil {
			return err
		}
		declare := c.ExchangeDeclarePassive
		if i == 0 {
			declare = c.ExchangeDeclare
		}
		if err := errors.Join(declare("joined", "direct", true, false, false, false, nil), c.conn.Close()); err != nil {
			return fmt.Errorf("node %d: %w", i+1, err)
		}
	}
	return nil
}

// startListening starts a command, and waits until it listens.
func (ps *processes) startListening(ctx context.Context, addr string, command []string) error {
	if _, err := ps.start(command[0], command[1:]...); err != nil {
		return err
	}
	for {
		conn, err := net.Dial("tcp", addr)
		if err == nil {
			return conn.Close()
		}
		if over := retry.Sleep(ctx, 10*time.Millisecond); over != nil {
			return errors.Join(err, over)
		}
	}
}

// An amqpClient is a connection with one channel, which has confirms.
type amqpClient struct {
	*amqp091.Channel
	conn     *amqp091.Connection
	confirms chan amqp091.Confirmation
}

// amqpWindow is how many publications may lack their confirm, and how many deliveries their acknowledgement.
const amqpWindow = 256

// dialAMQP returns a client whose connection ends with ctx.
func dialAMQP(ctx context.Context, addr string) (*amqpClient, error) {
	conn, err := amqp091.Dial("amqp://guest:guest@" + addr + "/")
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = conn.CloseDeadline(time.Now()) })
	ch, err := conn.Channel()
	if err != nil {
		return nil, err
	}
	return &amqpClient{ch, conn, ch.NotifyPublish(make(chan amqp091.Confirmation, amqpWindow))}, ch.Confirm(false)
}

// declare declares a queue that has a replica on each node.
func (c *amqpClient) declare(queue string) error {
	_, err := c.QueueDeclare(queue, true, false, false, false, amqp091.Table{"x-queue-type": "quorum"})
	return err
}

var amqpMessage = amqp091.Publishing{DeliveryMode: amqp091.Persistent, Body: payload(100)}

// publish sends messages while more returns true, and leaves at most window of them unconfirmed. When all are
// confirmed, it returns how many it has sent.
func (c *amqpClient) publish(queue string, window int, more func(sent int) bool) (int, error) {
	sent := 0
	for confirmed := 0; ; confirmed++ {
		for sent-confirmed < window && more(sent) {
			if err := c.Publish("", queue, false, false, amqpMessage); err != nil {
				return 0, err
			}
			sent++
		}
		if sent == confirmed {
			return sent, nil
		}
		if confirm := <-c.confirms; !confirm.Ack {
			return 0, errors.New("a publication was refused, or the channel closed")
		}
	}
}

func (c *amqpClient) publishOne(queue string) error {
	_, err := c.publish(queue, 1, func(sent int) bool { return sent == 0 })
	return err
}
