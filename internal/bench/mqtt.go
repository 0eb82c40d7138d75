package bench

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// This file defines the MQTT benchmarks. A Row is one workload, and its Subjects are the servers that run it. The
// subject with the role Ours is compared with each Peer. A Ceiling shows what the machine allows: the null server
// acknowledges every packet and keeps nothing, or on a cluster makes only the writes that the gateway's guarantees
// need.

// An mqttLoad measures a server for about Env.Dur. If that is less than a second, it uses fewer clients than the row's
// title says.
type mqttLoad func(ctx context.Context, env *Env, s *mqttServer) (float64, error)

// mqttRows compares the MQTT gateway with Mosquitto.
func mqttRows() []Row {
	subject := func(name string, role Role, start mqttStarter, load mqttLoad) Subject {
		return Subject{Name: name, Role: role, Start: func(ctx context.Context, env *Env) (*Bench, error) {
			s, err := startMQTT(ctx, env, start)
			if err != nil {
				return nil, err
			}
			return &Bench{Close: s.Close, Run: func(ctx context.Context) (float64, error) { return load(ctx, env, s) }}, nil
		}}
	}
	both := func(load mqttLoad) []Subject {
		return []Subject{subject("gateway", Ours, startGateway, load), subject("Mosquitto", Peer, startMosquitto, load)}
	}
	withCeilings := func(load mqttLoad) []Subject {
		return append(both(load),
			subject("null server", Ceiling, startNullMQTT(), load),
			subject("null server on a cluster", Ceiling, startNullMQTT("-cluster"), load))
	}
	return []Row{
		{Name: "mqtt/publish", Title: "QoS 1 from 100 publishers, 1 in flight each", Unit: "messages/s", Subjects: withCeilings(publishRate(1))},
		{Name: "mqtt/publish-16", Title: "QoS 1 from 100 publishers, 16 in flight each", Unit: "messages/s", Subjects: both(publishRate(16))},
		{Name: "mqtt/fanout", Title: "one message to 1,000 subscribers, QoS 1", Unit: "µs", Lower: true, Subjects: both(fanoutTime(qos1))},
		{Name: "mqtt/fanout-qos0", Title: "one message to 1,000 subscribers, QoS 0", Unit: "µs", Lower: true, Subjects: both(fanoutTime(qos0))},
		{Name: "mqtt/idle", Title: "resident memory for each of 10,000 idle devices", Unit: "KB", Lower: true, Subjects: withCeilings(idleMemory)},
		{Name: "mqtt/connect", Title: "the server's processor time for a connect and a disconnect, 50 at a time", Unit: "µs", Lower: true, Subjects: withCeilings(connectCost)},
		{Name: "mqtt/fleet", Title: "the server's processor time for each sleeping device: two minutes, a kill and the return", Unit: "µs", Lower: true, Durs: 200, Subjects: []Subject{
			subject("gateway, 10,000 devices", Ours, persistent(startGateway), fleetCost(10_000, syscall.SIGKILL)),
			subject("gateway, 1,000", Peer, persistent(startGateway), fleetCost(1000, syscall.SIGKILL)),
			// A kill would lose what Mosquitto has not saved, so it gets to save.
			subject("Mosquitto, 10,000", Peer, persistent(startMosquitto), fleetCost(10_000, syscall.SIGTERM)),
			subject("Mosquitto, 1,000", Peer, persistent(startMosquitto), fleetCost(1000, syscall.SIGTERM)),
		}},
		{Name: "mqtt/subscriptions", Title: "the server's processor time for a message", Unit: "µs", Lower: true, Subjects: []Subject{
			subject("gateway, 100,000 subscriptions", Ours, startGateway, matchingCost(100)),
			subject("gateway, 10,000", Peer, startGateway, matchingCost(10)),
			subject("Mosquitto, 100,000", Peer, startMosquitto, matchingCost(100)),
			subject("Mosquitto, 10,000", Peer, startMosquitto, matchingCost(10)),
		}},
	}
}

// clientsFor scales a number of clients down for repetitions shorter than a second.
func clientsFor(env *Env, n int) int {
	return max(2, int(float64(n)*min(env.Dur.Seconds(), 1)))
}

// publishRate has each publisher send inFlight messages, and wait for their acknowledgements. Nobody subscribes:
// Mosquitto discards the messages, and the gateway appends them to its log.
func publishRate(inFlight int) mqttLoad {
	return func(ctx context.Context, env *Env, s *mqttServer) (float64, error) {
		if err := s.connectPublishers(ctx, clientsFor(env, 100)); err != nil {
			return 0, err
		}
		rounds, err := together(ctx, env, len(s.clients), func(_ context.Context, i, _ int) error {
			c := s.clients[i]
			if err := c.publish(c.id, qos1, inFlight); err != nil {
				return err
			}
			return c.await(packetCounts{acks: inFlight})
		})
		return rounds * float64(inFlight), err
	}
}

// fanoutTime is the median time from sending a message until the last subscriber has it.
func fanoutTime(qos byte) mqttLoad {
	return func(ctx context.Context, env *Env, s *mqttServer) (float64, error) {
		n := clientsFor(env, 1000)
		if err := s.connect(ctx, n, func(int) []string { return []string{"news"} }, qos); err != nil {
			return 0, err
		}
		var received atomic.Int64
		done := make(chan error, n+1) // nil when all have a message, and one error from each subscriber at its end
		for _, c := range s.clients {
			s.readers.Go(func() {
				for {
					if err := c.await(packetCounts{messages: 1}); err != nil {
						done <- err
						return
					}
					if received.Add(1)%int64(n) == 0 {
						done <- nil
					}
				}
			})
		}
		if err := s.connectPublishers(ctx, 1); err != nil {
			return 0, err
		}
		publisher := s.clients[n]
		return latency(env.Dur, func(int) error {
			if err := publisher.publish("news", qos, 1); err != nil {
				return err
			}
			return errors.Join(<-done, publisher.await(packetCounts{acks: int(qos)})) // QoS 1 gets one acknowledgement, and QoS 0 none
		})
	}
}

// idleMemory is the growth of the server's process, garbage included, for devices with one subscription each.
func idleMemory(ctx context.Context, env *Env, s *mqttServer) (float64, error) {
	before, err := s.process.residentMB()
	if err != nil {
		return 0, err
	}
	n := clientsFor(env, 10_000)
	if err := s.connect(ctx, n, func(i int) []string { return []string{fmt.Sprint("devices/", i, "/commands/#")} }, qos1); err != nil {
		return 0, err
	}
	if err := retry.Sleep(ctx, env.Dur); err != nil {
		return 0, err
	}
	after, err := s.process.residentMB()
	return max(after-before, 1e-3) * 1000 / float64(n), err
}

// connectCost has 5,000 devices connect with a clean session and disconnect again. Their number is fixed, so that a
// fast server does not use up the system's ports.
func connectCost(ctx context.Context, env *Env, s *mqttServer) (float64, error) {
	before, err := s.process.processorTime()
	if err != nil {
		return 0, err
	}

	n := clientsFor(env, 5000)
	var devices errgroup.Group
	devices.SetLimit(50)
	for i := range n {
		devices.Go(func() error {
			c, err := dialMQTT(ctx, s.addr, fmt.Sprint("device-", i), nil, qos0)
			if err != nil {
				return err
			}
			return c.disconnect()
		})
	}
	// The gateway releases a session's lock after the socket has closed. The pause lets that work be measured too.
	err = errors.Join(devices.Wait(), retry.Sleep(ctx, env.Dur/10))

	after, clockErr := s.process.processorTime()
	return micros(after-before) / float64(n), errors.Join(err, clockErr)
}

// matchingCost measures the processor time per message while each of 1,000 clients has the given number of wildcard
// filters. A tenth of the clients publish at QoS 1, each message for one of their own filters.
func matchingCost(filters int) mqttLoad {
	return func(ctx context.Context, env *Env, s *mqttServer) (float64, error) {
		err := s.connect(ctx, clientsFor(env, 1000), func(i int) (list []string) {
			for f := range filters {
				list = append(list, fmt.Sprint("devices/", i, "/+/", f))
			}
			return list
		}, qos1)
		if err != nil {
			return 0, err
		}
		before, err := s.process.processorTime()
		if err != nil {
			return 0, err
		}
		var messages atomic.Int64
		_, err = together(ctx, env, max(len(s.clients)/10, 1), func(_ context.Context, i, call int) error {
			messages.Add(1)
			if err := s.clients[i].publish(fmt.Sprint("devices/", i, "/sensor/", call%filters), qos1, 1); err != nil {
				return err
			}
			return s.clients[i].await(packetCounts{acks: 1, messages: 1})
		})
		after, clockErr := s.process.processorTime()
		return micros(after-before) / float64(messages.Load()), errors.Join(err, clockErr)
	}
}
