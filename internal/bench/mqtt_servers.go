package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
)

// The MQTT benchmarks run each load against our gateway, Mosquitto, or a null server that acknowledges packets and
// delivers nothing. This file starts those servers, and has the minimal client that the loads use.

// An mqttServer is a process on loopback, with the clients that a load has connected to it.
type mqttServer struct {
	processes  *processes
	process    *process
	starter    mqttStarter
	persistent bool
	null       bool // the server delivers no messages
	addr       string
	clients    []*mqttClient
	readers    sync.WaitGroup // goroutines that end with their client's connection
}

// An mqttStarter sets the server's process and address.
type mqttStarter func(ctx context.Context, env *Env, s *mqttServer) error

// persistent returns a starter whose server keeps its sessions and messages on disk.
func persistent(start mqttStarter) mqttStarter {
	return func(ctx context.Context, env *Env, s *mqttServer) error {
		s.persistent = true
		return start(ctx, env, s)
	}
}

func startMQTT(ctx context.Context, env *Env, start mqttStarter) (*mqttServer, error) {
	ps, err := newProcesses(env)
	if err != nil {
		return nil, err
	}
	s := &mqttServer{processes: ps, starter: start}
	if err := s.start(ctx, env); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// start returns when the server has delivered a message, so that no load measures the server's warm-up.
func (s *mqttServer) start(ctx context.Context, env *Env) error {
	if err := s.starter(ctx, env, s); err != nil || s.null {
		return err
	}
	return await(ctx, func() error {
		c, err := dialMQTT(ctx, s.addr, "first", []string{"first"}, qos1)
		if err != nil {
			return err
		}
		return errors.Join(c.publish("first", qos1, 1), c.await(packetCounts{acks: 1, messages: 1}), c.conn.Close())
	})
}

// startGateway starts one node with its gateway.
func startGateway(ctx context.Context, env *Env, s *mqttServer) (err error) {
	if err := env.buildCommand(ctx); err != nil {
		return err
	}
	args := []string{"up", "-servers", "1", "-brokers", "1", "-zk-port", "0", "-kafka-port", "0", "-mqtt", "127.0.0.1:0"}
	if s.persistent {
		config := filepath.Join(s.processes.dir, "mqtt.conf") // the default depends on the limit of descriptors
		if err := os.WriteFile(config, []byte("connections-max 100000\n"), 0o600); err != nil {
			return err
		}
		args = append(args, "-mqtt-config", config, "-data", filepath.Join(s.processes.dir, "data"))
	}
	s.process, err = s.processes.start(env.Command, args...)
	if err != nil {
		return err
	}
	s.addr, err = s.process.awaitOutput(ctx, `(?m)^ready .*mqtt=(\S+)\s`)
	return err
}

// startNullMQTT returns the starter of cmd/mqttnull, which it builds at its first use.
func startNullMQTT(args ...string) mqttStarter {
	return func(ctx context.Context, env *Env, s *mqttServer) (err error) {
		program, err := env.build(ctx, "mqttnull")
		if err != nil {
			return err
		}

		s.null = true
		s.process, err = s.processes.start(program, args...)
		if err != nil {
			return err
		}
		s.addr, err = s.process.awaitOutput(ctx, `ready mqtt=(\S+)\s`)
		return err
	}
}

// startMosquitto starts Mosquitto without logging. Like the gateway, it gets TCP_NODELAY and as many
// descriptors as the system allows.
func startMosquitto(_ context.Context, _ *Env, s *mqttServer) error {
	program, err := exec.LookPath("mosquitto")
	if err != nil {
		if program, err = exec.LookPath("/usr/sbin/mosquitto"); err != nil {
			return ErrMissing
		}
	}
	addrs, err := freePorts(1)
	if err != nil {
		return err
	}
	s.addr = addrs[0]
	host, port, err := net.SplitHostPort(s.addr)
	if err != nil {
		return err
	}
	config := filepath.Join(s.processes.dir, "mosquitto.conf")
	text := fmt.Appendf(nil, "listener %s %s\nallow_anonymous true\nset_tcp_nodelay true\nlog_dest none\nuser root\n", port, host)
	if s.persistent {
		text = fmt.Appendf(text, "persistence true\npersistence_location %s/\n", s.processes.dir)
	}
	if err := os.WriteFile(config, text, 0o600); err != nil {
		return err
	}
	s.process, err = s.processes.start("sh", "-c", `ulimit -n "$(ulimit -Hn)"; exec "$0" -c "$1"`, program, config)
	return err
}

// MQTT's levels of service: at most once, and at least once.
const qos0, qos1 = 0, 1

// connectPublishers adds n clients without subscriptions.
func (s *mqttServer) connectPublishers(ctx context.Context, n int) error {
	return s.connect(ctx, n, func(int) []string { return nil }, qos0)
}

// connect adds n clients. Each subscribes to the filters for its index.
func (s *mqttServer) connect(ctx context.Context, n int, filters func(i int) []string, qos byte) error {
	const workers = 50
	errs := make([]error, workers)
	first := len(s.clients)
	s.clients = append(s.clients, make([]*mqttClient, n)...)
	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			for i := first + w; i < first+n && errs[w] == nil; i += workers {
				s.clients[i], errs[w] = dialMQTT(ctx, s.addr, fmt.Sprint("device-", i), filters(i), qos)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// Close kills the server, and closes the clients.
func (s *mqttServer) Close() error {
	err := s.processes.Close()
	for _, c := range s.clients {
		if c != nil {
			err = errors.Join(err, c.conn.Close())
		}
	}
	s.readers.Wait()
	return err
}

// An mqttClient speaks version 3.1.1. It has no goroutine and no queue of its own, so that the
// load takes little of the processor, and the same for every server.
type mqttClient struct {
	id     string
	conn   net.Conn
	reader packet.Reader
	out    []byte
	lastID uint16
}

var mqttPayload = payload(100)

// dialMQTT returns a client with a clean session.
func dialMQTT(ctx context.Context, addr, id string, filters []string, qos byte) (*mqttClient, error) {
	return dialSession(ctx, addr, &packet.Connect{ClientID: id, CleanStart: true, KeepAlive: 600}, filters, qos)
}

// dialSession returns a client whose connection fails at the deadline of ctx.
func dialSession(ctx context.Context, addr string, hello *packet.Connect, filters []string, qos byte) (*mqttClient, error) {
	id := hello.ClientID
	conn, err := dialAndSend(ctx, addr, hello)
	if err != nil {
		return nil, err
	}
	c := &mqttClient{id: id, conn: conn, reader: packet.Reader{Source: conn, Version: packet.V311, FromServer: true}}
	if err := c.finishHandshake(ctx, hello, filters, qos); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", id, err), conn.Close())
	}
	return c, nil
}

// finishHandshake awaits the response to the CONNECT, and subscribes to the filters.
func (c *mqttClient) finishHandshake(ctx context.Context, hello *packet.Connect, filters []string, qos byte) error {
	deadline, _ := ctx.Deadline()
	if err := errors.Join(c.conn.SetDeadline(deadline), c.awaitGrant(hello)); err != nil {
		return err
	}
	if len(filters) == 0 {
		return nil
	}

	subscribe := &packet.Subscribe{ID: 1}
	for _, filter := range filters {
		subscribe.Subscriptions = append(subscribe.Subscriptions, packet.Subscription{Filter: filter, QoS: qos})
	}
	if _, err := c.conn.Write(packet.Append(nil, packet.V311, subscribe)); err != nil {
		return err
	}
	return c.awaitGrant(subscribe)
}

// dialing bounds the connections that have yet to send their CONNECT. One process that dials thousands at once would
// leave them silent for seconds, as no device does.
var dialing = make(chan struct{}, 32)

func dialAndSend(ctx context.Context, addr string, hello *packet.Connect) (net.Conn, error) {
	dialing <- struct{}{}
	defer func() { <-dialing }()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	if _, err := conn.Write(packet.Append(nil, packet.V311, hello)); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// awaitGrant reads the response to a CONNECT or a SUBSCRIBE.
func (c *mqttClient) awaitGrant(p packet.Packet) error {
	response, err := c.reader.Read()
	switch r := response.(type) {
	case nil:
		return err
	case *packet.Connack:
		if !r.Code.Failed() {
			return nil
		}
	case *packet.Suback:
		if !slices.ContainsFunc(r.Codes, packet.ReasonCode.Failed) {
			return nil
		}
	}
	return fmt.Errorf("the response to %v is %+v", p.Type(), response)
}

// disconnect sends a DISCONNECT, and waits until the server has closed the connection.
func (c *mqttClient) disconnect() error {
	defer c.conn.Close()
	if _, err := c.conn.Write(packet.Append(nil, packet.V311, &packet.Disconnect{})); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, c.conn)
	return err
}

// publish sends n messages in one write.
func (c *mqttClient) publish(topic string, qos byte, n int) error {
	c.out = c.out[:0]
	for range n {
		c.lastID = c.lastID%60_000 + 1 // a packet id has 16 bits, and is never 0
		c.out = packet.Append(c.out, packet.V311, &packet.Publish{Topic: topic, Payload: mqttPayload, QoS: qos, ID: c.lastID})
	}
	_, err := c.conn.Write(c.out)
	return err
}

type packetCounts struct{ acks, messages int }

// await reads the missing packets, in any order, and acknowledges the messages.
func (c *mqttClient) await(missing packetCounts) error {
	for missing.acks > 0 || missing.messages > 0 {
		p, err := c.reader.Read()
		switch p := p.(type) {
		case *packet.Puback:
			missing.acks--
		case *packet.Publish:
			missing.messages--
			if p.QoS > 0 {
				c.out = packet.Append(c.out[:0], packet.V311, &packet.Puback{ID: p.ID})
				_, err = c.conn.Write(c.out)
			}
		}
		if err != nil {
			return err
		}
	}
	if missing.acks < 0 || missing.messages < 0 {
		return fmt.Errorf("%s has received a packet twice", c.id)
	}
	return nil
}
