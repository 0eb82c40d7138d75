package amqp_test

import (
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/internal/testtools/testheap"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// greedy is a client that asks for more until it is refused. It is on a pipe, which has no buffer to be measured.
type greedy struct {
	*testamqp.Client
	queue string // its exclusive one
}

// connectGreedy returns nil if the gateway refuses the connection.
func (s *stage) connectGreedy(user string) *greedy {
	near, far := net.Pipe()
	go s.ServeConn(far)
	c := testamqp.New(s, near)
	if refusal := c.Open(testamqp.Plain(user, "secret"), "/"); refusal != nil {
		require.Regexp(s, "MemoryBytesMax|ConnectionsMax", refusal.Text)
		require.NoError(s, near.Close())
		return nil
	}
	c.OpenChannel(1)
	return &greedy{Client: c}
}

// granted reports whether the next response is no refusal.
func (g *greedy) granted(requests ...frame.Method) bool {
	for _, request := range requests {
		g.Send(request)
	}
	switch g.Next().Method.(type) {
	case *frame.Close, *frame.ChannelClose, *frame.Nack:
		return false
	}
	return true
}

// offer writes as much as the gateway reads at once, and reports whether that is all.
func (g *greedy) offer(data []byte) bool {
	_ = g.Conn.SetWriteDeadline(time.Now().Add(time.Millisecond)) // if it fails, so does the write
	_, err := g.Conn.Write(data)
	return err == nil
}

var (
	largeBody     = strings.Repeat("x", 120<<10)
	tinyArguments = make(amqpfield.Table, 1000).Append(nil)
)

// greeds has a step for each way to make a gateway hold memory. It returns false when the client gets no more.
var greeds = map[string]func(g *greedy, i int) bool{
	"channels": func(g *greedy, i int) bool {
		g.Channel++
		return i < 2000 && g.granted(&frame.ChannelOpen{})
	},
	"consumers": func(g *greedy, i int) bool {
		return i < 300 && g.granted(&frame.Consume{Queue: g.queue, Consumer: fmt.Sprintf("%255d", i)})
	},
	"bindings": func(g *greedy, i int) bool {
		return g.granted(&frame.QueueBind{Queue: g.queue, Exchange: "amq.headers", Key: fmt.Sprint(i), Arguments: tinyArguments})
	},
	"an exclusive queue": func(g *greedy, i int) bool { return i < 40 && g.offer(publication(g.queue, largeBody)) },
	"a transaction": func(g *greedy, i int) bool {
		if i == 0 {
			return g.granted(frame.TxSelect)
		}
		return i < 30 && g.offer(publication("nowhere", largeBody))
	},
	"unacknowledged deliveries": func(g *greedy, _ int) bool { return g.granted(&frame.Get{Queue: "backlog"}) },
	"unread returns": func(g *greedy, _ int) bool {
		return g.offer(wire(method(1, &frame.Publish{Mandatory: true}), header(1, len(largeBody)), payload(frame.TypeBody, 1, largeBody)))
	},
	"an incomplete message": func(g *greedy, i int) bool {
		if i == 0 {
			return g.offer(wire(method(1, &frame.Publish{}), header(1, 2<<20)))
		}
		return i < 16 && g.offer(wire(payload(frame.TypeBody, 1, largeBody)))
	},
}

// startWorker connects the well-behaved clients, and fills the queue "backlog". work passes messages between them.
func (s *stage) startWorker() (work func()) {
	publisher, worker := s.connect(), s.connect()
	publisher.Declare("backlog")
	for range 80 {
		publisher.Publish("", "backlog", largeBody)
	}
	worker.Declare("work")
	worker.Consume("work")
	work = func() {
		for _, body := range []string{"small", largeBody[:5000]} {
			publisher.Publish("", "work", body)
			require.Equal(s, body, worker.Receive())
		}
	}
	work()
	return work
}

// connectGreeds connects n clients for each of the greeds. take lets them take turns until none gets more.
func (s *stage) connectGreeds(n int) (clients []*greedy, take func()) {
	var steps []func(i int) bool
	for _, name := range slices.Repeat(slices.Sorted(maps.Keys(greeds)), n) {
		g := s.connectGreedy(name)
		g.queue = testamqp.Call[*frame.QueueDeclareOK](g.Client, &frame.QueueDeclare{Exclusive: true}).Queue
		clients = append(clients, g)
		steps = append(steps, func(i int) bool { return greeds[name](g, i) })
	}
	return clients, func() {
		for i := 0; len(steps) > 0; i++ {
			steps = slices.DeleteFunc(steps, func(step func(int) bool) bool { return !step(i) })
		}
	}
}

func TestAllLimitsAtOnceStayWithinTheBudget(t *testing.T) {
	if testing.Short() {
		t.Skip("it moves megabytes")
	}
	const budget = 16 << 20
	var log testlog.Buffer
	withStage(t, amqp.Config{MemoryBytesMax: budget, Logger: log.Logger()}, func(s *stage) {
		work := s.startWorker()
		heapBefore, countedBefore := testheap.Live(), s.metric("memory_bytes")

		// Each of these clients could take an eighth of the budget or more.
		clients, take := s.connectGreeds(6)
		take()
		for g := s.connectGreedy("greedy"); g != nil; g = s.connectGreedy("greedy") {
			clients = append(clients, g)
		}

		work()
		grown := testheap.Live() - heapBefore
		s.Logf("%d clients: %d bytes counted, and the process has grown by %d", len(clients), s.metric("memory_bytes"), grown)
		require.Less(s, grown, budget*3/2, "the broker and the clients are in this process too")
		require.Positive(s, s.metric(`limit_reached_total{limit="MemoryBytesMax"}`))
		require.Contains(s, log.String(), "limit=MemoryBytesMax")

		for _, g := range clients {
			require.NoError(s, g.Conn.Close())
		}
		testwait.Sleep(15 * time.Second)
		require.Equal(s, countedBefore, s.metric("memory_bytes"))
	})
}

// everyLimit is small enough for a test, and has space for the limits that are constants.
var everyLimit = amqp.Config{ConnectionsMax: 150, QueuesMax: 200, BindingsMax: 600, MemoryBytesMax: 80 << 20, UserMemoryBytesMax: 70 << 20}

func longName(i int) string { return fmt.Sprintf("%0255d", i) }

// untilRefused repeats a request on a channel of its own, and returns how many were granted.
func (g *greedy) untilRefused(request func(i int) frame.Method) (n int) {
	g.OpenChannel(g.Channel + 1)
	for g.granted(request(n)) {
		n++
	}
	return n
}

// fillCounts reaches each limit on a count, and keeps what it has got. A refusal closes a channel or a connection, so
// where that would free anything, another one meets the refusal.
func (s *stage) fillCounts() {
	g := s.connectGreedy("greedy")
	queues := g.untilRefused(func(i int) frame.Method { return &frame.QueueDeclare{Queue: longName(i), Exclusive: true} })
	exchanges := g.untilRefused(func(i int) frame.Method { return &frame.ExchangeDeclare{Exchange: longName(i), Type: "topic"} })
	require.Equal(s, everyLimit.QueuesMax, s.metric("queues"))
	require.Equal(s, everyLimit.QueuesMax-1, exchanges, "the selector has one")

	// Large bindings fill the declarations' half of the budget. Some of them then give way to small ones.
	g.untilRefused(func(i int) frame.Method {
		return &frame.QueueBind{Queue: longName(i % queues), Exchange: "amq.headers", Key: longName(i), Arguments: tinyArguments}
	})
	g.OpenChannel(g.Channel + 1)
	for i := range 100 {
		require.True(s, g.granted(&frame.QueueUnbind{Queue: longName(i % queues), Exchange: "amq.headers", Key: longName(i), Arguments: tinyArguments}))
	}
	g.untilRefused(func(i int) frame.Method {
		return &frame.QueueBind{Queue: longName(i % queues), Exchange: longName(0), Key: longName(i)}
	})
	require.Equal(s, everyLimit.BindingsMax, s.metric("bindings"))

	consumeExactly := func(g *greedy, n int, queue func(i int) string) {
		g.OpenChannel(g.Channel + 1)
		for i := range n {
			require.True(s, g.granted(&frame.Consume{Queue: queue(i), Consumer: longName(i)}))
		}
		require.Zero(s, g.untilRefused(func(i int) frame.Method { return &frame.Consume{Queue: queue(i)} }))
	}
	consumeExactly(g, 10_000, func(i int) string { return longName(i % queues) })
	consumeExactly(s.connectGreedy("greedy"), everyLimit.BindingsMax-1, func(int) string { return "quiet" }) // the worker has one

	for range 2 {
		g = s.connectGreedy("greedy")
		for g.Channel < 2047 {
			g.OpenChannel(g.Channel + 1)
		}
	}
	g.Channel++
	require.False(s, g.granted(&frame.ChannelOpen{}))

	// The limit of this queue is lower than the usual 20,000.
	require.NoError(s, s.cluster.Connect().AlterGroupConfigs(s.ctx, "amqp.many", mq.ConfigChange{Name: "queue.locks.max", Value: "100"}))
	g = s.connectGreedy("greedy")
	for range 101 {
		g.Publish("", "many", "small")
	}
	for range 100 {
		require.True(s, g.granted(&frame.Get{Queue: "many"}))
	}
	require.Zero(s, g.untilRefused(func(int) frame.Method { return &frame.Get{Queue: "many"} }))
}

// exceedSizes sends arguments and a message that are too large, and more incomplete messages than a connection may
// have.
func (s *stage) exceedSizes() {
	arguments := amqpfield.Table{{Name: "large", Value: amqpfield.String(largeBody[:4<<10])}}
	require.False(s, s.connectGreedy("greedy").granted(&frame.QueueDeclare{Arguments: arguments.Append(nil)}))

	g := s.connectGreedy("greedy")
	g.Write(wire(method(1, &frame.Publish{}), header(1, 6<<20+1)))
	require.False(s, g.granted())

	for g.Channel < 80 { // a full share would refuse them later
		g.OpenChannel(g.Channel + 1)
	}
	clients := []*greedy{g}
	for g.Channel = 2; g.granted(&frame.Qos{}); g.Channel++ {
		g.Write(wire(method(g.Channel, &frame.Publish{}), header(g.Channel, 6<<20), payload(frame.TypeBody, g.Channel, largeBody)))
		if g.Channel == 66 { // the messages take 61 MiB by now, and a few more connections fill the user's share
			synctest.Wait()
			for other := s.connectGreedy("greedy"); other != nil; other = s.connectGreedy("greedy") {
				clients = append(clients, other)
			}
		}
	}

	for _, c := range clients {
		require.NoError(s, c.Conn.Close())
	}
	synctest.Wait()
}

// exceedSelectorSteps binds a slow selector, and publishes a message on which it runs out of steps.
func (s *stage) exceedSelectorSteps() {
	g := s.connectGreedy("greedy")
	slow := `{'like',{'ident',<<"text">>},<<"%` + largeBody[:1000] + `y">>,'no_escape'}.`
	arguments := amqpfield.Table{{Name: "rjms_erlang_selector", Value: amqpfield.String(slow)}}
	require.True(s, g.granted(&frame.ExchangeDeclare{Exchange: "jms", Type: "x-jms-topic"}))
	require.True(s, g.granted(&frame.QueueBind{Queue: "quiet", Exchange: "jms", Arguments: arguments.Append(nil)}))

	properties := amqpfield.Properties{Headers: amqpfield.Table{{Name: "text", Value: amqpfield.String(largeBody[:10_000])}}}
	g.SendMessage(&frame.Publish{Exchange: "jms"}, properties.Append(nil), "")
}

// fillLogins takes every place for pending logins, each with an incomplete frame of nearly the largest size. One more
// connection waits for a place.
func (s *stage) fillLogins() {
	login := wire(method(0, testamqp.Plain("greedy", largeBody[:7<<10])))
	for range 1024 + 1 {
		near, far := net.Pipe()
		go s.ServeConn(far)
		go func() { // these calls fail only when the gateway closes the connection
			_, _ = near.Write([]byte(frame.Protocol))
			_, _ = near.Read(make([]byte, 1<<10)) // connection.start
			_, _ = near.Write(login[:len(login)-1])
		}()
	}
	synctest.Wait()
}

func TestEveryLimitIsReachedUnderACap(t *testing.T) {
	if testing.Short() {
		t.Skip("it moves megabytes")
	}
	testheap.Capped(t, 3*everyLimit.MemoryBytesMax, func(t *testing.T) {
		cfg := everyLimit
		cfg.Logger = slog.New(slog.DiscardHandler)
		withStage(t, cfg, func(s *stage) {
			work := s.startWorker()
			hoarder := s.connectGreedy("greedy")
			hoarder.Declare("quiet")
			hoarder.Declare("many")
			hoarder.queue = testamqp.Call[*frame.QueueDeclareOK](hoarder.Client, &frame.QueueDeclare{Exclusive: true}).Queue
			heapBefore := testheap.Live()
			_, takeTheRest := s.connectGreeds(4)

			s.exceedSizes()
			s.exceedSelectorSteps()
			work()
			s.fillCounts()
			work()
			for s.connectGreedy("greedy") != nil {
			}
			for range cfg.MemoryBytesMax/4/len(largeBody) + 1 {
				hoarder.Write(publication(hoarder.queue, largeBody))
			}
			takeTheRest()
			work()

			grown := testheap.Live() - heapBefore
			s.Logf("%d bytes counted, and the process has grown by %d", s.metric("memory_bytes"), grown)
			require.Less(s, grown, cfg.MemoryBytesMax*5/4, "the broker and the clients are in this process too")

			s.fillLogins()
			work()
			for _, limit := range []string{
				"ConnectionsMax", "ChannelsMax", "MessageBytesMax", "QueuesMax", "BindingsMax", "MemoryBytesMax",
				"consumers of a connection", "incomplete bytes of a connection", "unacknowledged messages of a queue",
				"unacknowledged bytes within MemoryBytesMax", "a connection's quarter of MemoryBytesMax",
				"the declarations' half of MemoryBytesMax", "UserMemoryBytesMax", "steps of selectors",
				"connections before their login", "bytes of a declaration's arguments",
			} {
				require.Positive(s, s.metric(fmt.Sprintf("limit_reached_total{limit=%q}", limit)))
			}
		})
	})
}

func TestEachKindOfMemoryIsCounted(t *testing.T) {
	if testing.Short() {
		t.Skip("it moves megabytes")
	}
	withStage(t, amqp.Config{MemoryBytesMax: 16 << 20}, func(s *stage) {
		for name, step := range greeds {
			if name == "unacknowledged deliveries" { // the broker's cache would be measured too
				continue
			}
			g := s.connectGreedy("greedy")
			g.queue = testamqp.Call[*frame.QueueDeclareOK](g.Client, &frame.QueueDeclare{Exclusive: true}).Queue
			counted, heap := s.metric("memory_bytes"), testheap.Live()
			for i := 0; step(g, i); i++ {
			}
			counted, heap = s.metric("memory_bytes")-counted, testheap.Live()-heap
			s.Logf("%s: %d bytes counted, %d measured", name, counted, heap)
			require.Greater(s, counted, heap/2, name)
			require.NoError(s, g.Conn.Close())
			testwait.Sleep(2 * time.Second)
		}
	})
}

func TestUserTakesOnlyItsShare(t *testing.T) {
	var log testlog.Buffer
	withStage(t, amqp.Config{UserMemoryBytesMax: 1 << 20, Logger: log.Logger()}, func(s *stage) {
		for n := 0; s.connectGreedy("greedy") != nil; n++ {
			require.Less(s, n, 100)
		}
		require.Contains(s, log.String(), "limit=UserMemoryBytesMax value=1048576 user=greedy")
		require.NotNil(s, s.connectGreedy("modest"))
	})
}

func TestIncompleteMessageTimesOutWhenMemoryIsTight(t *testing.T) {
	withStage(t, amqp.Config{UserMemoryBytesMax: 1 << 20, Logger: slog.New(slog.DiscardHandler)}, func(s *stage) {
		slow := s.connectGreedy("guest")
		slow.Write(publication("q", largeBody)[:100<<10])
		testwait.Sleep(time.Minute)
		synctest.Wait() // a sweep is due at this instant, and must not free memory while the loop below fills it
		require.Len(s, s.Clients(), 1)

		for s.connectGreedy("guest") != nil {
		}
		require.Contains(s, testamqp.Expect[*frame.Close](slow.Client).Text, "incomplete for 30s")
		require.NotNil(s, s.connectGreedy("guest"))
	})
}
