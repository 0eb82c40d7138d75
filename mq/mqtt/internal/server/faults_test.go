//go:build integration

package server_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

// device is a client that keeps its side of the session, as the specification asks, and connects to any gateway. It
// publishes numbers to a topic of its own, and subscribes to those of all devices. Each connection has another will.
type device struct {
	s       *stage
	id      string
	qos     byte
	version packet.Version
	random  *rand.Rand
	paused  *atomic.Bool // no new publications

	mu         sync.Mutex
	subscribed bool
	sent       int
	unfinished []packet.Packet  // PUBLISH and PUBREL, in order
	taken      map[uint16]bool  // ids of QoS 2 that await PUBREL
	got        map[string][]int // by topic
	wills      []string         // of the connections that were accepted
	lost       int              // sessions
}

func (d *device) run(ctx context.Context) {
	for n := 0; ctx.Err() == nil; n++ {
		dialing, cancel := context.WithTimeout(ctx, time.Second)
		conn, err := d.s.cluster.Network.Host(d.id).DialContext(dialing, "tcp", fmt.Sprintf("gw-%d:1883", 1+d.random.IntN(3)))
		cancel()
		if err == nil {
			stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
			d.talk(conn, fmt.Sprint(d.id, "-", n))
			stop()
			_ = conn.Close()
		}
		time.Sleep(time.Duration(1+d.random.IntN(100)) * time.Millisecond)
	}
}

// talk serves one connection, until it fails, has been silent for long, or the device drops it.
func (d *device) talk(conn net.Conn, will string) {
	reader := packet.Reader{Source: conn, Version: d.version, FromServer: true}
	send := func(p packet.Packet) { _, _ = conn.Write(packet.Append(nil, d.version, p)) } // a failure shows in reading
	hello := durable(d.id)
	hello.KeepAlive, hello.Will = 5, &packet.Will{Topic: "wills", Payload: []byte(will), QoS: d.qos, Retain: d.qos == 2}
	send(hello)
	_ = conn.SetDeadline(time.Now().Add(4 * time.Second))
	p, _ := reader.Read()
	ack, _ := p.(*packet.Connack)
	if ack == nil || ack.Code != packet.Success {
		return
	}
	d.resume(ack, will, send)
	heard, due := time.Now(), time.Now()
	end := due.Add(time.Duration(d.random.IntN(10_000)) * time.Millisecond)
	for timeout := time.Duration(300+d.random.IntN(3000)) * time.Millisecond; time.Since(heard) < timeout && due.Before(end); {
		if !time.Now().Before(due) {
			due = time.Now().Add(time.Duration(10+d.random.IntN(200)) * time.Millisecond)
			_ = conn.SetDeadline(due)
			d.publish(send)
		}
		p, err := reader.Read()
		if e, ok := err.(net.Error); ok && e.Timeout() {
			continue
		} else if err != nil {
			return
		}
		heard = time.Now()
		if reply := d.handle(p); reply != nil {
			send(reply)
		}
	}
}

func (d *device) resume(ack *packet.Connack, will string, send func(packet.Packet)) {
	d.mu.Lock()
	if d.wills = append(d.wills, will); len(d.wills) > 1 && !ack.SessionPresent {
		d.lost++
	}
	again := slices.Clone(d.unfinished)
	if !d.subscribed {
		again = append(again, &packet.Subscribe{ID: 60_000, Subscriptions: []packet.Subscription{{Filter: "data/#", QoS: d.qos}}})
	}
	d.mu.Unlock()
	for _, p := range again {
		if publish, ok := p.(*packet.Publish); ok {
			publish.Dup = true
		}
		send(p)
	}
}

func (d *device) publish(send func(packet.Packet)) {
	var p packet.Packet = &packet.Pingreq{}
	d.mu.Lock()
	if !d.paused.Load() && len(d.unfinished) < 4 {
		d.sent++
		id := uint16(1)
		for slices.ContainsFunc(d.unfinished, hasID(id)) { // ids are used again as soon as they are free
			id++
		}
		p = &packet.Publish{Topic: "data/" + d.id, Payload: strconv.AppendInt(nil, int64(d.sent), 10), QoS: d.qos, ID: id}
		d.unfinished = append(d.unfinished, p)
	}
	d.mu.Unlock()
	send(p)
}

func hasID(id uint16) func(packet.Packet) bool {
	return func(p packet.Packet) bool {
		if publish, ok := p.(*packet.Publish); ok {
			return publish.ID == id
		}
		return p.(*packet.Pubrel).ID == id
	}
}

func (d *device) handle(p packet.Packet) (reply packet.Packet) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch p := p.(type) {
	case *packet.Suback:
		d.subscribed = true
	case *packet.Puback:
		d.unfinished = slices.DeleteFunc(d.unfinished, hasID(p.ID))
	case *packet.Pubcomp:
		d.unfinished = slices.DeleteFunc(d.unfinished, hasID(p.ID))
	case *packet.Pubrec:
		reply = &packet.Pubrel{ID: p.ID}
		d.unfinished[slices.IndexFunc(d.unfinished, hasID(p.ID))] = reply
	case *packet.Pubrel:
		delete(d.taken, p.ID)
		reply = &packet.Pubcomp{ID: p.ID}
	case *packet.Publish:
		n, _ := strconv.Atoi(string(p.Payload))
		if p.QoS < 2 || !d.taken[p.ID] {
			d.got[p.Topic] = append(d.got[p.Topic], n)
		}
		reply = (&packet.Puback{ID: p.ID})
		if p.QoS == 2 {
			d.taken[p.ID], reply = true, &packet.Pubrec{ID: p.ID}
		}
	}
	return reply
}

// look calls fn with the device's mutex held.
func look[T any](d *device, fn func() T) T {
	d.mu.Lock()
	defer d.mu.Unlock()
	return fn()
}

// checkNumbers checks that the numbers from 1 to n came in order, and each once unless repetitions are allowed.
func checkNumbers(s *stage, what string, got []int, n int, repetitions bool) {
	last := 0
	for i, number := range got {
		if number != last+1 && (number > last || !repetitions) {
			require.Failf(s, "lost, doubled or out of order", "%s: %d follows %d: %v", what, number, last, got[max(i-10, 0):min(i+10, len(got))])
		}
		last = max(last, number)
	}
	require.Equal(s, n, last, what)
}

// No acknowledged message is lost, none of QoS 2 is doubled, each topic keeps its order, and each will is written once.
func TestUnderFaults(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-1", "0") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { withStage(t, 3, func(s *stage) { underFaults(s, seed) }) })
	}
}

func underFaults(s *stage, seed uint64) {
	s.cluster.CreateTopic("mqtt.messages", 3)
	f := &faults{s: s, random: rand.New(rand.NewPCG(seed, 0))}
	for n := range f.gateways {
		f.gateways[n] = s.start(n+1, mqtt.Config{})
	}
	ctx, stop := context.WithCancel(s.ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	var paused atomic.Bool
	paused.Store(true)
	for i := range 5 {
		d := &device{
			s: s, id: fmt.Sprint("device-", i), qos: byte(2 - i%2), version: packet.V5 - packet.Version(i/3), paused: &paused,
			random: rand.New(rand.NewPCG(seed, uint64(i+1))), taken: map[uint16]bool{}, got: map[string][]int{},
		}
		f.devices = append(f.devices, d)
		running.Go(func() { d.run(ctx) })
	}
	for _, d := range f.devices {
		s.eventually(d.id+" has subscribed", func() bool { return look(d, func() bool { return d.subscribed }) })
	}
	paused.Store(false)
	for range 12 {
		f.inject()
	}
	paused.Store(true)
	for _, from := range f.devices {
		s.eventually(from.id+" has finished", func() bool { return look(from, func() bool { return len(from.unfinished) == 0 }) })
		sent := look(from, func() int { return from.sent })
		for _, to := range f.devices {
			s.eventually(to.id+" has all from "+from.id, func() bool {
				return look(to, func() bool { return slices.Contains(to.got["data/"+from.id], sent) })
			})
		}
	}
	stop()
	running.Wait()
	synctest.Sleep(15 * time.Second)
	checkDevices(s, f.devices)
}

func checkDevices(s *stage, devices []*device) {
	logged, wills := map[string][]int{}, map[string]int{}
	for _, r := range s.cluster.Records("mqtt.messages") {
		n, _ := strconv.Atoi(string(r.Value))
		if strings.HasPrefix(string(r.Key), "data/") {
			logged[string(r.Key)] = append(logged[string(r.Key)], n)
		} else {
			wills[string(r.Value)]++
			require.Equal(s, 1, wills[string(r.Value)], "will %s", r.Value)
		}
	}
	for _, from := range devices {
		topic := "data/" + from.id
		checkNumbers(s, topic+" in the log", logged[topic], from.sent, from.qos < 2)
		for _, to := range devices {
			checkNumbers(s, topic+" at "+to.id, to.got[topic], from.sent, min(from.qos, to.qos) < 2)
		}
		for _, will := range from.wills {
			require.Contains(s, wills, will)
		}
		require.Zero(s, from.lost, "lost sessions of %s", from.id)
		s.Logf("%s: %d messages over %d connections", from.id, from.sent, len(from.wills))
	}
}

// faults injects faults into a cluster of three nodes with three gateways.
type faults struct {
	s        *stage
	random   *rand.Rand
	gateways [3]*gateway
	devices  []*device
}

func (f *faults) pause(most time.Duration) {
	time.Sleep(time.Millisecond + time.Duration(f.random.Int64N(int64(most))))
}

// inject causes one fault, and ends it after a while.
func (f *faults) inject() {
	s, network, ensemble := f.s, f.s.cluster.Network, f.s.cluster.Ensemble()
	for _, g := range f.gateways { // so that faults find requests under way
		for _, host := range clusterHosts(3) {
			network.Delay(g.host, host, time.Duration(f.random.IntN(20))*time.Millisecond)
		}
	}
	f.pause(time.Second)
	n := f.random.IntN(3)
	g, id := f.gateways[n], int32(n+1)
	switch f.random.IntN(11) {
	case 0:
		g.kill()
		f.pause(2 * time.Second)
		f.gateways[n] = s.start(n+1, mqtt.Config{})
	case 1:
		require.NoError(s, g.Shutdown(s.ctx))
		f.gateways[n] = s.start(n+1, mqtt.Config{})
	case 2: // its requests arrive when its clients have long moved on
		network.Isolate(g.host, clusterHosts(3)...)
		f.pause(2 * sessionTimeout)
	case 3: // only its brokers, or only its servers
		for i, host := range clusterHosts(3) {
			if i%2 == n%2 {
				network.Partition(g.host, host)
			}
		}
		f.pause(2 * sessionTimeout)
	case 4:
		s.cluster.Isolate(id)
		f.pause(3 * time.Second)
	case 5:
		for _, d := range f.devices {
			network.Reset(d.id, g.host)
		}
	case 6: // a whole process
		s.cluster.Kill(id)
		require.NoError(s, ensemble.Kill(int64(id)))
		g.kill()
		f.pause(2 * time.Second)
		require.NoError(s, ensemble.Restart(s.ctx, int64(id)))
		s.cluster.Restart(id)
		f.gateways[n] = s.start(n+1, mqtt.Config{})
	case 7: // the brokers write, and the gateway does not hear of it
		for id := 1; id <= 3; id++ {
			network.PartitionOneWay(fmt.Sprint("mq-", id), g.host)
		}
		f.pause(time.Second)
		g.kill()
		f.gateways[n] = s.start(n+1, mqtt.Config{})
	case 8:
		f.killAll()
	case 9: // the servers write, and their responses are lost
		for range 5 {
			for id := 1; id <= 3; id++ {
				network.PartitionOneWay(fmt.Sprint("zk-", id), g.host)
			}
			f.pause(300 * time.Millisecond)
			for id := 1; id <= 3; id++ {
				network.Reset(g.host, fmt.Sprint("zk-", id))
				network.Join(g.host, fmt.Sprint("zk-", id))
			}
			f.pause(300 * time.Millisecond)
		}
	case 10:
		s.cluster.FillDisk(id)
		f.pause(15 * time.Second)
		s.cluster.HealDisk(id)
	}
	network.Heal()
}

// killAll kills every process, and starts the gateways before their cluster.
func (f *faults) killAll() {
	s := f.s
	var starting sync.WaitGroup
	for n, g := range f.gateways {
		s.cluster.Kill(int32(n + 1))
		require.NoError(s, s.cluster.Ensemble().Kill(int64(n+1)))
		g.kill()
	}
	for n := range f.gateways {
		starting.Go(func() { f.gateways[n] = s.start(n+1, mqtt.Config{}) })
		starting.Go(func() { require.NoError(s, s.cluster.Ensemble().Restart(s.ctx, int64(n+1))) })
	}
	starting.Wait()
	for n := range f.gateways {
		starting.Go(func() { s.cluster.Restart(int32(n + 1)) })
	}
	starting.Wait()
}
