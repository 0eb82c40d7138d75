package stomp_test

import (
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	amqpframe "github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/internal/testtools/testheap"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/stomp"
)

// connectOverPipe returns nil if the gateway refuses the connection. A pipe has no buffer to be measured.
func (g *gateway) connectOverPipe(user string) *client {
	near, far := net.Pipe()
	go g.ServeConn(far)
	c := g.s.over(near)
	if !c.granted("CONNECT|accept-version:1.2|login:" + user + "||") {
		return nil
	}
	return c
}

// offer writes as much of a text as the gateway reads at once, and reports whether that is all.
func (c *client) offer(text string) bool {
	_ = c.conn.SetWriteDeadline(time.Now().Add(time.Millisecond)) // if it fails, so does the write
	_, err := io.WriteString(c.conn, strings.ReplaceAll(text, "|", "\n"))
	return err == nil
}

// granted sends a frame, and reports whether its response is no ERROR.
func (c *client) granted(f string) bool {
	c.send(strings.Replace(f, "|", "|receipt:done|", 1))
	response, err := c.read(time.Minute)
	require.NoError(c.s, err)
	return response.Command != "ERROR"
}

func (g *gateway) metric(name string) string {
	synctest.Wait()
	w := httptest.NewRecorder()
	g.MetricsHandler().ServeHTTP(w, nil)
	_, rest, found := strings.Cut(w.Body.String(), "\nvivarium_stomp_"+name+" ")
	require.True(g.s, found, name)
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

var long = strings.Repeat("x", 60<<10)

// greeds has the ways to make a gateway hold memory: a first frame, and a step that is false when it gets no more.
var greeds = []struct {
	first string
	step  func(c *client, i int) bool
}{
	{"BEGIN|transaction:t||", func(c *client, i int) bool { return c.granted(fmt.Sprintf("BEGIN|transaction:%01000d||", i)) }},
	{"BEGIN|transaction:t||", func(c *client, i int) bool {
		return c.granted(fmt.Sprintf("SUBSCRIBE|id:%01000d|destination:/topic/quiet||", i))
	}},
	{"BEGIN|transaction:t||", func(c *client, i int) bool {
		return i < 60 && c.offer("SEND|transaction:t|destination:/topic/none|receipt:"+long+"||\x00")
	}},
	{"SUBSCRIBE|id:1|ack:client|destination:/topic/unread||", func(c *client, i int) bool {
		return i < 60 && c.offer("SEND|destination:/topic/unread||"+long+"\x00")
	}},
	{"BEGIN|transaction:t||", func(c *client, i int) bool { return i < 60 && c.offer("SEND|destination:/topic/unending||"+long) }},
	{"BEGIN|transaction:t||", func(c *client, i int) bool { return i == 0 && c.offer("SEND|unending:"+long) }},
}

// startWorker connects the well-behaved clients. work passes messages between them.
func (g *gateway) startWorker() (worker *client, work func()) {
	publisher, worker := g.connect(), g.connect()
	worker.do("SUBSCRIBE|id:1|destination:/queue/work||")
	worker.do("SUBSCRIBE|id:2|destination:/topic/news||")
	work = func() {
		for _, destination := range []string{"/queue/work", "/topic/news"} {
			publisher.do("SEND|destination:" + destination + "||" + long[:5000])
			worker.message(long[:5000])
		}
	}
	work()
	return worker, work
}

// connectGreeds connects n clients for each of the greeds. take lets them take turns until none gets more.
func (g *gateway) connectGreeds(n int) (clients []*client, take func()) {
	var steps []func(i int) bool
	for user, greed := range slices.Repeat(greeds, n) {
		c := g.connectOverPipe(fmt.Sprint(user))
		c.do(greed.first)
		clients = append(clients, c)
		steps = append(steps, func(i int) bool { return greed.step(c, i) })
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
	withStage(t, 1, func(s *stage) {
		const budget = 16 << 20
		var log testlog.Buffer
		g := s.start(1, stomp.Config{MemoryBytesMax: budget, Logger: log.Logger()})
		worker, work := g.startWorker()
		heapBefore, countedBefore := testheap.Live(), g.metric("memory_bytes")

		clients, take := g.connectGreeds(8)
		take()
		for c := g.connectOverPipe("greedy"); c != nil; c = g.connectOverPipe("greedy") {
			clients = append(clients, c)
		}

		require.False(s, worker.granted("SUBSCRIBE|id:3|destination:/queue/work||"))
		work()
		grown := testheap.Live() - heapBefore
		s.Logf("%d clients: %s bytes counted, and the process has grown by %d", len(clients), g.metric("memory_bytes"), grown)
		require.Less(s, grown, budget*3/2, "the broker and the clients are in this process too")
		require.NotEqual(s, "0", g.metric(`limit_reached_total{limit="MemoryBytesMax"}`))
		require.Contains(s, log.String(), "limit=MemoryBytesMax")

		for _, c := range clients {
			require.NoError(s, c.conn.Close())
		}
		time.Sleep(15 * time.Second)
		require.Equal(s, countedBefore, g.metric("memory_bytes"))
	})
}

// everyLimit is small enough for a test, and has space for the limits that are constants.
var everyLimit = stomp.Config{ConnectionsMax: 150, QueuesMax: 100, BindingsMax: 200, MemoryBytesMax: 64 << 20, UserMemoryBytesMax: 20 << 20}

// untilRefused sends a frame with rising numbers in it, and returns how many were granted.
func (c *client) untilRefused(format string) (n int) {
	for c.granted(fmt.Sprintf(format, n)) {
		n++
	}
	return n
}

// fillCounts reaches each limit on a count, and keeps what it has got. Where a refusal ends the connection, another
// connection meets it.
func (g *gateway) fillCounts() {
	c := g.connectOverPipe("greedy")
	require.Equal(g.s, 2047, c.untilRefused("SUBSCRIBE|id:%01024d|destination:/queue/own|exclusive:true||"))
	require.Equal(g.s, 1000, c.untilRefused("BEGIN|transaction:%01024d||"))

	var ack string
	for range 2 {
		c = g.connectOverPipe("greedy")
		c.do("SUBSCRIBE|id:1|ack:client|destination:/queue/acks|prefetch-count:1||")
		c.do("BEGIN|transaction:t||")
		c.send("SEND|destination:/queue/acks||a")
		ack = "ACK|transaction:t" + c.message("a")
		for range 100 {
			c.send(slices.Repeat([]string{ack}, 1000)...)
		}
	}
	require.False(g.s, c.granted(ack))

	fill := func(metric string, limit int, format string) {
		c, i := g.connectOverPipe("greedy"), 0
		for ; g.metric(metric) != fmt.Sprint(limit); i++ {
			c.do(fmt.Sprintf(format, i))
		}
		require.False(g.s, g.connectOverPipe("greedy").granted(fmt.Sprintf(format, i)))
	}
	fill("bindings", everyLimit.BindingsMax, "SUBSCRIBE|id:%[1]d|destination:/topic/%0255[1]d|x-queue-name:bound||")
	fill("queues", everyLimit.QueuesMax, "SEND|destination:/queue/%0255d|exclusive:true||")
}

// fillDeclarations meets the limits on selectors and on the memory of declarations. STOMP can declare nothing slow or
// large, so a client of an AMQP gateway does. It then deletes enough to leave space for fillCounts.
func (g *gateway) fillDeclarations() {
	neighbour, err := amqp.Start(g.s.ctx, amqp.Config{Cluster: g.s.cluster.Cluster})
	require.NoError(g.s, err)
	defer neighbour.Close()
	near, far := net.Pipe()
	go neighbour.ServeConn(far)
	a := testamqp.Connect(g.s, near, "guest", "guest")

	slow := `{'like',{'ident',<<"text">>},<<"%` + long[:1000] + `y">>,'no_escape'}.`
	selector := amqpfield.Table{{Name: "rjms_erlang_selector", Value: amqpfield.String(slow)}}
	a.Do(&amqpframe.ExchangeDeclare{Exchange: "jms", Type: "x-jms-topic"}, amqpframe.ExchangeDeclareOK)
	a.Do(&amqpframe.QueueBind{Queue: "work", Exchange: "jms", Arguments: selector.Append(nil)}, amqpframe.QueueBindOK)
	g.connectOverPipe("greedy").do("SEND|destination:/exchange/jms/any|text:" + long[:10_000] + "||")

	const exchangeBytes = 96 << 10 // a little less than the gateway counts for these arguments
	arguments := make(amqpfield.Table, 1000).Append(nil)
	for i := range everyLimit.MemoryBytesMax / 2 / exchangeBytes {
		a.Do(&amqpframe.ExchangeDeclare{Exchange: fmt.Sprint(i), Type: "topic", Arguments: arguments}, amqpframe.ExchangeDeclareOK)
	}
	require.False(g.s, g.connectOverPipe("greedy").granted("SUBSCRIBE|id:1|destination:/topic/refused||"))
	for i := range 120 {
		a.Do(&amqpframe.ExchangeDelete{Exchange: fmt.Sprint(i)}, amqpframe.ExchangeDeleteOK)
	}
}

// fillLogins takes every place for pending logins, each with an incomplete frame of nearly the largest size. One more
// connection waits for a place.
func (g *gateway) fillLogins() {
	login := []byte("CONNECT\npasscode:" + long)
	for range 1024 + 1 {
		near, far := net.Pipe()
		go g.ServeConn(far)
		go func() { _, _ = near.Write(login) }() // it fails only when the gateway closes the connection
	}
	synctest.Wait()
}

func TestEveryLimitIsReachedUnderACap(t *testing.T) {
	if testing.Short() {
		t.Skip("it moves megabytes")
	}
	testheap.Capped(t, 4*everyLimit.MemoryBytesMax, func(t *testing.T) {
		withStage(t, 1, func(s *stage) {
			cfg := everyLimit
			cfg.Logger = slog.New(slog.DiscardHandler)
			g := s.start(1, cfg)
			_, work := g.startWorker()
			hoarder, reader := g.connectOverPipe("hoarder"), g.connectOverPipe("reader")
			hoarder.do("SEND|destination:/queue/hoard|exclusive:true||")
			reader.do("SUBSCRIBE|id:1|ack:client|destination:/queue/unacknowledged||")
			heapBefore := testheap.Live()
			_, takeTheRest := g.connectGreeds(8)

			require.False(s, g.connectOverPipe("greedy").granted("SEND|destination:/queue/work|content-length:6291457||"))
			g.fillDeclarations()
			work()
			g.fillCounts()
			work()
			hoarder.untilRefused("SEND|destination:/queue/hoard||%d" + long)
			for g.connectOverPipe("hoarder") != nil { // fills this user's share
			}
			for g.connectOverPipe("latecomer") != nil {
			}
			takeTheRest()
			for range 20 {
				hoarder.do("SEND|destination:/amq/queue/unacknowledged||" + long[:5000])
				_, _ = reader.read(100 * time.Millisecond) // its deliveries soon stop
			}
			work()

			grown := testheap.Live() - heapBefore
			s.Logf("%s bytes counted, and the process has grown by %d", g.metric("memory_bytes"), grown)
			require.Less(s, grown, cfg.MemoryBytesMax*5/4, "the broker and the clients are in this process too")

			g.fillLogins()
			work()
			for _, limit := range []string{
				"ConnectionsMax", "MessageBytesMax", "QueuesMax", "BindingsMax", "MemoryBytesMax",
				"subscriptions of a connection", "transactions of a connection", "acknowledgements in transactions",
				"unacknowledged bytes within MemoryBytesMax", "a connection's quarter of MemoryBytesMax",
				"the declarations' half of MemoryBytesMax", "UserMemoryBytesMax", "steps of selectors",
				"connections before their login",
			} {
				require.NotEqual(s, "0", g.metric(fmt.Sprintf("limit_reached_total{limit=%q}", limit)))
			}
		})
	})
}
