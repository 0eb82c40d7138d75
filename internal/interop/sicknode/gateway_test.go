package sicknode

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// gatewayLoad is the clients of the gateways, with their checks.
type gatewayLoad interface {
	inject(*run, step)
	finish(*run)
}

// testGateways starts nodes with further flags, and takes a load through some faults and a deploy, or through -faults.
func testGateways(t *testing.T, faults string, deploy fault, start func(*run) gatewayLoad, flags func(*node) []string) {
	if testing.Short() {
		t.Skip("takes over a minute")
	}
	families, err := selectFaults(cmp.Or(*flagFaults, faults))
	require.NoError(t, err)
	if *flagFaults == "" {
		families = append(families, []fault{deploy})
	}
	inSandbox(t, families, func(r *run, families [][]fault) {
		for _, n := range r.nodes {
			n.argv = append(n.argv, flags(n)...)
		}
		r.startNodes()
		r.await("the nodes' first start", patience, r.notReady)
		r.admin = r.connect()
		load := start(r)
		r.awaitWhole(patience)
		left := len(slices.Concat(families...))
		for s := range schedule(scheduleSeed(r.t), families, *flagVictim) {
			load.inject(r, s)
			if left--; left == 0 {
				break
			}
		}
		load.finish(r)
	})
}

// restart stops the victim in order, as a deployment does, and starts it again.
func restart(r *run, victim *node) func() {
	victim.signal(syscall.SIGTERM)
	victim.process = nil
	r.await("the node's end", patience, func() string { return unless(!wait(victim.exited, clockTick), "it runs") })
	require.Contains(r.t, victim.log.excerpt(), "the process has ended: <nil>")
	victim.start(r.t)
	return nil
}

// restartEach restarts one node after another, beginning with the victim. It waits only for /ready in between.
func restartEach(r *run, victim *node) func() {
	for i := range r.nodes {
		restart(r, r.nodes[(victim.id-1+i)%len(r.nodes)])
		r.await("the restarted node", patience, r.notReady)
	}
	return nil
}

// orders are what the test tells all publishers.
type orders struct {
	hurry atomic.Bool // no pauses, so that a fault finds the gateways in the middle of publications
	stop  atomic.Bool // no new messages
}

// silenceMax is how long a device waits for a packet before it tries the next gateway.
const silenceMax = 4 * time.Second

// device connects to one gateway after another. Its other fields belong to the goroutine of run.
type device struct {
	conn      atomic.Pointer[net.Conn] // the latest
	homesick  atomic.Bool              // its next connection goes to its home
	forgotten atomic.Bool              // a gateway did not know its MQTT session
	ended     atomic.Bool

	id         string
	gateways   []string
	home, next int
	flow       *flow
	hasSession bool
}

// newDevice makes a device whose service the meter measures, unless that is nil.
func newDevice(r *run, kind string, home int, m *meter, port func(ports) int) *device {
	d := &device{id: fmt.Sprint(kind, "-", home+1), home: home, next: home}
	d.flow = cmp.Or(m, &meter{clock: &r.clock}).flow(kind, "device", home+1)
	for _, n := range r.nodes {
		d.gateways = append(d.gateways, n.address(port(n.ports)))
	}
	return d
}

// run makes connections until one ends without an error, or ctx ends.
func (d *device) run(ctx context.Context, connection func(context.Context) error) {
	defer d.ended.Store(true)
	for more := true; more; more = wait(ctx.Done(), 100*time.Millisecond) {
		err := connection(ctx)
		if d.hangUp(); err == nil {
			return
		}
		d.flow.note(err)
	}
}

func (d *device) dial(ctx context.Context) (net.Conn, error) {
	if d.homesick.Swap(false) {
		d.next = d.home
	}
	address := d.gateways[d.next%len(d.gateways)]
	d.next++
	conn, err := (&net.Dialer{Timeout: silenceMax}).DialContext(ctx, "tcp", address)
	if err == nil {
		d.conn.Store(&conn)
		context.AfterFunc(ctx, func() { _ = conn.Close() })
		if d.homesick.Load() { // goHome came between
			d.hangUp()
		}
	}
	return conn, err
}

func (d *device) hangUp() {
	if conn := d.conn.Load(); conn != nil {
		_ = (*conn).Close()
	}
}

// goHome moves the device back to its first gateway, so that each fault finds devices on its victim.
func (d *device) goHome() {
	d.homesick.Store(true)
	d.hangUp()
}

// bringHome waits until each device has dialed its first gateway anew.
func bringHome(r *run, devices []*device) {
	for _, d := range devices {
		d.goHome()
	}
	r.await("the devices to be at home", patience, func() string {
		return unless(!slices.ContainsFunc(devices, func(d *device) bool { return d.homesick.Load() }), "one has not connected again")
	})
}
