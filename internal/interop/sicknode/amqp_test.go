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

	amqp091 "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

func TestAMQPUnderFaults(t *testing.T) {
	const faults = "kill,kill-all,stop,drop,drop-kafka,full"
	testGateways(t, faults, fault{name: "rolling-restart", inject: restartEach}, func(r *run) gatewayLoad { return startShop(r) }, func(n *node) []string {
		return []string{"-amqp", n.address(n.ports.amqp), "-amqp-allow-insecure", "-stomp", n.address(n.ports.stomp), "-stomp-allow-insecure"}
	})
}

// Messages go to one exchange. Its key for orders leads to three queues, and that for jobs to a retry loop.
const (
	shopExchange     = "shop"
	orderKey, jobKey = "order", "job"

	workQueue    = "work"    // consumed by AMQP, and by clients that acknowledge nothing
	copiesQueue  = "copies"  // consumed by STOMP
	backlogQueue = "backlog" // consumed after the last fault
	jobsQueue    = "jobs"    // its dead letters go to waitQueue
	waitQueue    = "wait"    // has no consumer; its expired messages go to jobsQueue
	// backlogTopic stands for a queue in the accounts. It is what a Kafka consumer reads of backlogQueue.
	backlogTopic = "amqp.backlog"
)

// routes has the queues that get a message, by its key.
var routes = map[string][]string{orderKey: {workQueue, copiesQueue, backlogQueue, backlogTopic}, jobKey: {jobsQueue}}

// declareShop runs only once, so the exchange, the queues and the bindings have to survive every fault.
func declareShop(ch *amqp091.Channel) error {
	if err := ch.ExchangeDeclare(shopExchange, "topic", true, false, false, false, nil); err != nil {
		return err
	}
	for _, q := range []struct {
		name, key string
		arguments amqp091.Table
	}{
		{workQueue, orderKey, nil},
		{copiesQueue, orderKey, nil},
		{backlogQueue, orderKey, nil},
		{jobsQueue, jobKey, amqp091.Table{"x-dead-letter-exchange": shopExchange, "x-dead-letter-routing-key": waitQueue}},
		{waitQueue, waitQueue, amqp091.Table{"x-dead-letter-exchange": shopExchange, "x-dead-letter-routing-key": jobKey, "x-message-ttl": int32(500)}},
	} {
		if _, err := ch.QueueDeclare(q.name, true, false, false, false, q.arguments); err != nil {
			return err
		}
		if err := ch.QueueBind(q.name, q.key, shopExchange, false, nil); err != nil {
			return err
		}
	}
	return nil
}

// shop has a client of each kind for each node.
type shop struct {
	running   sync.WaitGroup
	orders    orders
	accounts  *accounts
	present   []*device
	producers []*device   // they end after orders.stop
	holders   []*customer // they get deliveries, and acknowledge none
	declarer  *customer
}

func startShop(r *run) *shop {
	s := &shop{accounts: newAccounts()}
	r.t.Cleanup(s.running.Wait)
	s.withChannel(r, "the declarations", declareShop)
	for home := range r.nodes {
		start := func(kind string, m *meter, port func(ports) int, connection func(*customer, context.Context) error) *customer {
			c := s.start(r, newDevice(r, kind, home, m, port), connection)
			s.present = append(s.present, c.device)
			return c
		}
		s.producers = append(s.producers,
			start("confirms", &r.meter, amqpPort, (*customer).publishOrders).device,
			start("commits", &r.meter, amqpPort, (*customer).commitOrders).device,
			start("jobs", &r.meter, amqpPort, (*customer).publishJobs).device,
			start("receipts", &r.meter, stompPort, (*customer).sendOrders).device)
		start("worker", &r.meter, amqpPort, (*customer).work)
		start("retrier", &r.meter, amqpPort, (*customer).retry)
		start("listener", &r.meter, amqpPort, (*customer).listen)
		start("subscriber", &r.meter, stompPort, (*customer).subscribe)
		s.holders = append(s.holders, start("holder", nil, amqpPort, (*customer).hold))
	}
	s.declarer = s.start(r, newDevice(r, "declarer", 0, nil, amqpPort), (*customer).declare)
	s.producers = append(s.producers, s.declarer.device)
	return s
}

func (s *shop) start(r *run, d *device, connection func(*customer, context.Context) error) *customer {
	c := &customer{device: d, orders: &s.orders, accounts: s.accounts}
	s.running.Go(func() { d.run(r.ctx, func(ctx context.Context) error { return connection(c, ctx) }) })
	return c
}

// withChannel repeats use, each time on a new connection, until it succeeds.
func (s *shop) withChannel(r *run, what string, use func(*amqp091.Channel) error) {
	r.t.Helper()
	c := customer{device: newDevice(r, "admin", 0, nil, amqpPort)}
	r.awaitCall(what, func(ctx context.Context) error {
		ch, err := c.channel(ctx)
		if err != nil {
			return err
		}
		return use(ch)
	})
}

// inject takes the clients through one fault, which finds publications under way and unacknowledged deliveries on its
// victim. Its cause lasts until all clients are served again.
func (s *shop) inject(r *run, step step) {
	bringHome(r, s.present)
	r.awaitService(patience)
	r.await("unacknowledged deliveries at each node", patience, func() string {
		return unless(!slices.ContainsFunc(s.holders, func(c *customer) bool { return !c.holding.Load() }), "a consumer has none")
	})
	victim, title := r.announce(step)
	s.orders.hurry.Store(true)
	r.pass(2 * clockTick)
	calm := time.AfterFunc(time.Second, func() { s.orders.hurry.Store(false) }) // some faults take long to inject
	defer calm.Stop()
	end := step.fault.inject(r, victim)
	r.pass(2 * clockTick)
	s.orders.hurry.Store(false)
	if end != nil {
		r.pass(4 * time.Second) // a full disk shows only when a file has to grow
		r.awaitService(patience)
		end()
	}
	r.awaitWhole(patience)
	r.awaitService(patience)
	r.logf("%s: paused %v", title, r.meter.pauses())
}

// finish waits until consumers have acknowledged every message that was confirmed or delivered, and the queues are
// empty.
func (s *shop) finish(r *run) {
	s.orders.stop.Store(true)
	for _, d := range s.producers {
		r.await("the last confirms", patience, func() string { return unless(d.ended.Load(), d.id+" waits") })
	}
	for _, c := range s.holders {
		c.hangUp()
	}
	consumer, err := r.admin.NewConsumer(mq.ConsumerConfig{Topics: []string{backlogTopic}})
	require.NoError(r.t, err)
	s.running.Go(func() {
		for record, err := range consumer.Records(r.ctx) {
			if err == nil {
				s.accounts.acknowledge(backlogTopic, record.Value)
			}
		}
	})
	s.awaitAcknowledged(r, backlogTopic) // before the queue's consumer lets the brokers delete the records
	s.start(r, newDevice(r, "drainer", 0, nil, amqpPort), (*customer).drain)
	s.withChannel(r, "the queues that were declared under faults", s.declarer.collect)
	s.awaitAcknowledged(r, slices.Concat(routes[orderKey], routes[jobKey], []string{declaredQueues})...)
	require.Empty(r.t, s.accounts.disorder(backlogTopic))
	s.withChannel(r, "empty queues", func(ch *amqp091.Channel) error {
		for _, name := range []string{workQueue, copiesQueue, backlogQueue, jobsQueue, waitQueue} {
			if q, err := ch.QueueDeclarePassive(name, true, false, false, false, nil); err != nil || q.Messages > 0 {
				return fmt.Errorf("%s has %d messages; error: %v", name, q.Messages, err)
			}
		}
		return nil
	})
	r.logf("%v", s.accounts)
}

func (s *shop) awaitAcknowledged(r *run, queues ...string) {
	r.t.Helper()
	r.await("all messages", 2*patience, func() string {
		missing, faults := s.accounts.judge(queues...)
		require.Empty(r.t, faults)
		return strings.Join(missing, "; ")
	})
}

// accounts know what each queue owes its consumers: the messages that were confirmed or delivered, and that none has
// acknowledged. A body is a publisher's id, a blank and a number that counts up. They are safe for concurrent use.
type accounts struct {
	mu        sync.Mutex
	confirmed map[string]bool            // has the body of each publication that has begun
	settled   map[string]map[string]bool // by queue and body; false while the queue owes it
	sequence  map[string][]string        // by queue: the bodies in the order of their first acknowledgements
	repeats   int
	faults    []string
}

func newAccounts() *accounts {
	return &accounts{confirmed: map[string]bool{}, settled: map[string]map[string]bool{}, sequence: map[string][]string{}}
}

// begin returns the body of a new publication.
func (a *accounts) begin(publisher string) []byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	body := fmt.Sprint(publisher, " ", len(a.confirmed))
	a.confirmed[body] = false
	return []byte(body)
}

func (a *accounts) confirm(body []byte, queues ...string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.confirmed[string(body)] = true
	for _, queue := range queues {
		a.oweLocked(queue, string(body))
	}
}

// deliver notes a delivery that is not acknowledged.
func (a *accounts) deliver(queue string, body []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.oweLocked(queue, string(body))
}

// acknowledge comes before the acknowledgement is sent, since the queue may forget the message from then on.
func (a *accounts) acknowledge(queue string, body []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.oweLocked(queue, string(body)) {
		a.settled[queue][string(body)], a.sequence[queue] = true, append(a.sequence[queue], string(body))
	} else {
		a.repeats++
	}
}

// oweLocked reports whether the queue still owes the message.
func (a *accounts) oweLocked(queue, body string) bool {
	if _, begun := a.confirmed[body]; !begun {
		a.faults = append(a.faults, fmt.Sprintf("%s: nobody sent %q", queue, body))
	}
	if a.settled[queue] == nil {
		a.settled[queue] = map[string]bool{}
	}
	settled := a.settled[queue][body]
	a.settled[queue][body] = settled
	return !settled
}

// fail notes a response that no fault excuses.
func (a *accounts) fail(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.faults = append(a.faults, err.Error())
}

func (a *accounts) judge(queues ...string) (missing, faults []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, queue := range queues {
		owed := slices.DeleteFunc(slices.Collect(maps.Keys(a.settled[queue])), func(body string) bool { return a.settled[queue][body] })
		if slices.Sort(owed); len(owed) > 0 {
			missing = append(missing, fmt.Sprintf("%s owes %d, such as %q", queue, len(owed), owed[:min(len(owed), 8)]))
		}
	}
	return missing, slices.Clone(a.faults)
}

// disorder names the confirmed messages that a queue's only consumer got behind a later one of their publisher.
func (a *accounts) disorder(queue string) (faults []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	last := map[string]int{}
	for _, body := range a.sequence[queue] {
		if !a.confirmed[body] {
			continue
		}
		publisher, text, _ := strings.Cut(body, " ")
		n, _ := strconv.Atoi(text)
		if n < last[publisher] {
			faults = append(faults, fmt.Sprintf("%s follows %d", body, last[publisher]))
		}
		last[publisher] = n
	}
	return faults
}

func (a *accounts) String() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	confirmed := len(slices.DeleteFunc(slices.Collect(maps.Values(a.confirmed)), func(ok bool) bool { return !ok }))
	return fmt.Sprintf("%d of %d publications were confirmed; %d jobs went through the retry loop, %d queues were declared, and %d messages came again after an acknowledgement",
		confirmed, len(a.confirmed), len(a.settled[jobsQueue]), len(a.settled[declaredQueues]), a.repeats)
}

func TestAccountsFindPlantedFaults(t *testing.T) {
	a := newAccounts()
	first, second, lost, forgotten, unconfirmed := a.begin("ann"), a.begin("ann"), a.begin("ann"), a.begin("bob"), a.begin("bob")
	a.acknowledge("q", second) // before its confirm
	for _, body := range [][]byte{first, second, lost} {
		a.confirm(body, "q")
	}
	a.deliver("q", forgotten)
	for _, body := range [][]byte{first, first, unconfirmed, []byte("x")} {
		a.acknowledge("q", body)
	}
	a.deliver("q", first)
	missing, faults := a.judge("q", "unused")
	require.Equal(t, []string{`q owes 2, such as ["ann 2" "bob 3"]`}, missing)
	require.Equal(t, []string{`q: nobody sent "x"`}, faults)
	require.Equal(t, []string{"ann 0 follows 1"}, a.disorder("q"))
}
