package sicknode

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

func TestMQTTUnderFaults(t *testing.T) {
	testGateways(t, "kill,kill-all,stop,drop,full", fault{name: "restart", inject: restart}, func(r *run) gatewayLoad { return startFleet(r) }, func(n *node) []string {
		return []string{"-mqtt", n.address(n.ports.mqtt), "-mqtt-allow-insecure"}
	})
}

// fleet has, for each node, a publisher of each QoS and a subscriber of each kind. One more subscriber is absent from
// before the first message until after the last.
type fleet struct {
	running    sync.WaitGroup
	orders     orders
	present    []*device
	publishers []*publisher
	ledgers    []*ledger // of the subscribers that are present
	absent     *subscriber
	wills      []string // the topics of all devices that have vanished
}

func startFleet(r *run) *fleet {
	f := new(fleet)
	r.t.Cleanup(f.running.Wait)
	start := func(d *device, connection func(context.Context) error) {
		f.present = append(f.present, d)
		f.running.Go(func() { d.run(r.ctx, connection) })
	}
	f.absent = newSubscriber(newDevice(r, "absent", 0, nil, mqttPort), true)
	ctx, leave := context.WithCancel(r.ctx)
	defer leave()
	f.running.Go(func() { f.absent.run(ctx, f.absent.connection) })
	all := []*subscriber{f.absent}
	for home := range r.nodes {
		exact, stock := newSubscriber(newDevice(r, "exact", home, &r.meter, mqttPort), true), newSubscriber(newDevice(r, "paho", home, &r.meter, mqttPort), false)
		start(exact.device, exact.connection)
		start(stock.device, stock.pahoConnection)
		all, f.ledgers = append(all, exact, stock), append(f.ledgers, exact.ledger, stock.ledger)
	}
	r.await("the subscriptions", patience, func() string {
		return unless(!slices.ContainsFunc(all, func(s *subscriber) bool { return !s.subscribed.Load() }), "one has no SUBACK")
	})
	leave()
	r.await("a subscriber to leave", patience, func() string { return unless(f.absent.ended.Load(), "it runs") })
	for home := range r.nodes {
		for _, qos := range []byte{1, 2} {
			p := &publisher{device: newDevice(r, fmt.Sprint("qos", qos), home, &r.meter, mqttPort), qos: qos, orders: &f.orders}
			f.publishers = append(f.publishers, p)
			start(p.device, p.connection)
		}
	}
	return f
}

// inject takes the devices through one fault. Its cause lasts until they are all served again, and the wills of the
// devices that vanished with it have come.
func (f *fleet) inject(r *run, s step) {
	bringHome(r, f.present)
	r.awaitService(patience)
	vanish := f.connectWills(r)
	victim, title := r.announce(s)
	f.orders.hurry.Store(true)
	r.pass(2 * clockTick)
	end := s.fault.inject(r, victim)
	vanish()
	r.pass(2 * clockTick)
	f.orders.hurry.Store(false)
	if end != nil {
		r.pass(4 * time.Second) // a full disk shows only when a file has to grow
	}
	r.await("the wills", patience, func() string { return lacking(r, f.ledgers, nil, f.wills) })
	r.awaitService(patience)
	if end != nil {
		end()
	}
	r.awaitWhole(patience)
	r.awaitService(patience)
	r.logf("%s: paused %v", title, r.meter.pauses())
}

// connectWills connects a client with a will to each node. vanish closes their connections without a DISCONNECT.
func (f *fleet) connectWills(r *run) (vanish func()) {
	var devices []*device
	for home := range r.nodes {
		r.await("a connection with a will", patience, func() string {
			d := newDevice(r, fmt.Sprint("will", len(f.wills)), home, nil, mqttPort)
			if _, err := d.connectPaho(r.ctx, paho.NewClientOptions().SetWill(d.id, "gone", 1, false)); err != nil {
				return err.Error()
			}
			devices, f.wills = append(devices, d), append(f.wills, d.id)
			return ""
		})
	}
	return func() {
		for _, d := range devices {
			d.hangUp()
		}
	}
}

// finish waits until every message is acknowledged, and until each subscriber and a Kafka consumer have them all.
func (f *fleet) finish(r *run) {
	f.orders.stop.Store(true)
	counts, total := map[string]int{}, 0
	for _, p := range f.publishers {
		r.await("the last acknowledgements", patience, func() string { return unless(p.ended.Load(), p.id+" waits") })
		counts[p.id], total = p.begun, total+p.begun
	}
	f.running.Go(func() { f.absent.run(r.ctx, f.absent.connection) })
	consumer, err := r.admin.NewConsumer(mq.ConsumerConfig{Topics: []string{"mqtt.messages"}})
	require.NoError(r.t, err)
	kafka := newLedger("a Kafka consumer", true)
	f.running.Go(func() {
		for record, err := range consumer.Records(r.ctx) {
			if err == nil {
				kafka.note(string(record.Key), record.Value)
			}
		}
	})
	all := append(slices.Clone(f.ledgers), f.absent.ledger, kafka)
	r.await("all messages", 2*patience, func() string { return lacking(r, all, counts, f.wills) })
	for _, d := range append(f.present, f.absent.device) {
		require.False(r.t, d.forgotten.Load(), "the session of %s was lost", d.id)
	}
	r.logf("%d messages and %d wills have reached %d readers; the Kafka consumer got %d repeats", total, len(f.wills), len(all), kafka.repeated())
}

// lacking names what a reader has not received yet. It ends the test if one has received what it must not.
func lacking(r *run, ledgers []*ledger, counts map[string]int, wills []string) string {
	var all []string
	for _, l := range ledgers {
		missing, faults := l.judge(counts, wills)
		require.Empty(r.t, faults, l.reader)
		all = append(all, missing...)
	}
	return strings.Join(all, "; ")
}

// ledger checks what one reader receives. A publisher's topic is its id, and its payloads count from 1. It is safe for
// concurrent use.
type ledger struct {
	reader string
	exact  bool // messages of QoS 2 must come once

	mu      sync.Mutex
	last    map[string]int // by topic; 1 for a will
	repeats int
	faults  []string
}

func newLedger(reader string, exact bool) *ledger {
	return &ledger{reader: reader, exact: exact, last: map[string]int{}}
}

func (l *ledger) note(topic string, payload []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n, _ := strconv.Atoi(string(payload))
	switch last := l.last[topic]; {
	case strings.HasPrefix(topic, "will") && string(payload) == "gone":
		n = 1
	case n < 1:
		l.faults = append(l.faults, fmt.Sprintf("%s: nobody sent %q", topic, payload))
	case n > last+1:
		l.faults = append(l.faults, fmt.Sprintf("%s: %d follows %d", topic, n, last))
	case n <= last && l.exact && strings.HasPrefix(topic, "qos2"):
		l.faults = append(l.faults, fmt.Sprintf("%s: %d came again after %d", topic, n, last))
	case n <= last:
		l.repeats++
	}
	l.last[topic] = max(l.last[topic], n)
}

func (l *ledger) judge(counts map[string]int, wills []string) (missing, faults []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, topic := range slices.Sorted(maps.Keys(counts)) {
		if l.last[topic] != counts[topic] {
			missing = append(missing, fmt.Sprintf("%s has %d of %d of %s", l.reader, l.last[topic], counts[topic], topic))
		}
	}
	for _, topic := range wills {
		if l.last[topic] == 0 {
			missing = append(missing, l.reader+" lacks "+topic)
		}
	}
	return missing, slices.Clone(l.faults)
}

func (l *ledger) repeated() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.repeats
}

func TestLedgerFindsPlantedFaults(t *testing.T) {
	l := newLedger("ann", true)
	for topic, payloads := range map[string]string{"qos1-1": "1 2 1 2 3", "qos1-2": "1 3 2", "qos1-3": "1 x", "qos2-1": "1 2 2", "will0-1": "gone gone"} {
		for payload := range strings.FieldsSeq(payloads) {
			l.note(topic, []byte(payload))
		}
	}
	missing, faults := l.judge(map[string]int{"qos1-1": 3, "qos2-1": 3}, []string{"will0-1", "will1-2"})
	require.Equal(t, []string{"ann has 2 of 3 of qos2-1", "ann lacks will1-2"}, missing)
	require.ElementsMatch(t, []string{"qos1-2: 3 follows 1", `qos1-3: nobody sent "x"`, "qos2-1: 2 came again after 2"}, faults)
}
