package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
)

// fleetRounds is how often each device wakes before the server is stopped.
const fleetRounds = 2

// A deviceFleet is devices with stored sessions. Each gets one numbered command while it sleeps.
type deviceFleet struct {
	server      *mqttServer
	devices     int
	controllers chan *mqttClient // idle connections for sending commands
}

// fleetCost measures the server's processor time for each device, in microseconds. In each round every device wakes
// once; a round takes 60 times Env.Dur, which is a minute in a full run. Then fleetCost stops the server with a signal
// and starts it again, and all devices return at once. It fails if a device is refused or misses a command.
func fleetCost(devices int, stop os.Signal) mqttLoad {
	return func(ctx context.Context, env *Env, s *mqttServer) (float64, error) {
		f := &deviceFleet{server: s, devices: clientsFor(env, devices), controllers: make(chan *mqttClient, 16)}
		if err := s.connectPublishers(ctx, cap(f.controllers)); err != nil {
			return 0, err
		}
		for _, c := range s.clients {
			f.controllers <- c
		}
		if err := f.each(ctx, 10*env.Dur, func(i int) error { return f.enroll(ctx, i) }); err != nil {
			return 0, err
		}

		enrollment, err := s.process.processorTime()
		if err != nil {
			return 0, err
		}
		for round := range fleetRounds {
			if err := f.each(ctx, 60*env.Dur, func(i int) error { return f.wakeAndSleep(ctx, i, round) }); err != nil {
				return 0, err
			}
		}

		old := s.process
		if err := old.cmd.Process.Signal(stop); err != nil {
			return 0, err
		}
		<-old.ended
		if err := s.start(ctx, env); err != nil {
			return 0, err
		}
		returned := make([]*mqttClient, f.devices)
		err = f.each(ctx, 0, func(i int) (err error) {
			returned[i], err = f.wake(ctx, i, fleetRounds)
			return err
		})
		s.clients = append(s.clients, returned...)

		afterRestart, clockErr := s.process.processorTime()
		beforeRestart := old.cmd.ProcessState.UserTime() + old.cmd.ProcessState.SystemTime() - enrollment
		return micros(beforeRestart+afterRestart) / float64(f.devices), errors.Join(err, clockErr)
	}
}

// wakeAndSleep has a device take this round's command, and sends it the next round's once it sleeps again.
func (f *deviceFleet) wakeAndSleep(ctx context.Context, device, round int) error {
	c, err := f.wake(ctx, device, round)
	if err != nil {
		return err
	}
	return f.sleep(c, round+1)
}

// each calls do for every device, spread evenly over a period.
func (f *deviceFleet) each(ctx context.Context, period time.Duration, do func(device int) error) error {
	var calls errgroup.Group
	for i := range f.devices {
		calls.Go(func() error {
			if err := retry.Sleep(ctx, period*time.Duration(i)/time.Duration(f.devices)); err != nil {
				return err
			}
			return do(i)
		})
	}
	return calls.Wait()
}

func sleeperHello(device int) *packet.Connect {
	return &packet.Connect{ClientID: fmt.Sprint("sleeper-", device), KeepAlive: 600}
}

// enroll creates a device's session.
func (f *deviceFleet) enroll(ctx context.Context, device int) error {
	hello := sleeperHello(device)
	c, err := dialSession(ctx, f.server.addr, hello, []string{"commands/" + hello.ClientID + "/#"}, qos1)
	if err != nil {
		return err
	}
	return f.sleep(c, 0)
}

// wake connects a device, publishes a reading, and takes the commands up to the given number.
func (f *deviceFleet) wake(ctx context.Context, device, command int) (*mqttClient, error) {
	c, err := dialSession(ctx, f.server.addr, sleeperHello(device), nil, qos0)
	if err != nil {
		return nil, err
	}

	acknowledged, commanded := false, false
	err = c.publish("readings/"+c.id, qos1, 1)
	for err == nil && (!acknowledged || !commanded) {
		var p packet.Packet
		p, err = c.reader.Read()
		switch p := p.(type) {
		case *packet.Puback:
			acknowledged = true
		case *packet.Publish: // after a kill the previous command may come again
			commanded = p.Topic == commandTopic(c.id, command)
			_, err = c.conn.Write(packet.Append(nil, packet.V311, &packet.Puback{ID: p.ID}))
		}
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s, awaiting command %d: %w", c.id, command, err), c.conn.Close())
	}
	return c, nil
}

// sleep disconnects a device, and sends it the command with the given number.
func (f *deviceFleet) sleep(c *mqttClient, command int) error {
	if err := c.disconnect(); err != nil {
		return err
	}

	controller := <-f.controllers
	defer func() { f.controllers <- controller }()
	return errors.Join(controller.publish(commandTopic(c.id, command), qos1, 1), controller.await(packetCounts{acks: 1}))
}

func commandTopic(id string, command int) string { return fmt.Sprint("commands/", id, "/", command) }
