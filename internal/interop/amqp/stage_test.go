package amqp_test

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	amqp091 "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

// The channels of a stage. All but inTx have confirms. The first three share a connection.
const (
	first = iota
	second
	inTx
	apart     // on a connection of its own
	elsewhere // in the virtual host "other"
	channels
)

func connectionOf(channel int) int { return max(channel-inTx, 0) }

// A stage is one server with the clients that play steps on it.
type stage struct {
	t         *testing.T
	addr      string // a slash and a virtual host may follow
	conns     [channels - inTx]*amqp091.Connection
	actors    [channels]*actor // nil until a step needs it, and after it has been closed
	queues    map[resource]bool
	exchanges map[resource]bool
	observers [channels - inTx]*amqp091.Channel
	readers   sync.WaitGroup

	mu struct {
		sync.Mutex
		events  [channels][]string // what has arrived since the last step that was compared
		replyTo string             // of the last delivery that had one
	}
}

// A resource is a name that a connection has declared.
type resource struct {
	name string
	conn int
}

// An actor is an open channel.
type actor struct {
	*amqp091.Channel
	stage     *stage
	index     int
	closed    chan *amqp091.Error
	returns   chan amqp091.Return
	cancels   chan string
	consuming bool
	cancelled int      // consumers
	held      []uint64 // the tags that are not settled, ascending; guarded by stage.mu
}

func newStage(t *testing.T, addr string) *stage {
	s := &stage{t: t, addr: addr, queues: map[resource]bool{}, exchanges: map[resource]bool{}}
	t.Cleanup(s.readers.Wait)
	return s
}

// clear deletes the queues and exchanges, so that the next script can use the same server.
func (s *stage) clear() {
	for q := range s.queues {
		s.observer(q.conn).QueueDelete(q.name, false, false, false) // it may be gone, or another connection's
	}
	for x := range s.exchanges {
		s.observer(x.conn).ExchangeDelete(x.name, false, false)
	}
}

func (s *stage) open(conn int) *amqp091.Channel {
	if s.conns[conn] == nil || s.conns[conn].IsClosed() {
		addr, vhost, _ := strings.Cut(s.addr, "/")
		if conn == connectionOf(elsewhere) {
			vhost = "other"
		}
		s.conns[conn] = dial(s.t, url(addr)+vhost)
	}
	ch, err := s.conns[conn].Channel()
	require.NoError(s.t, err)
	return ch
}

// observer returns a channel that no step uses.
func (s *stage) observer(conn int) *amqp091.Channel {
	if s.observers[conn] == nil || s.observers[conn].IsClosed() {
		s.observers[conn] = s.open(conn)
	}
	return s.observers[conn]
}

func (s *stage) actor(index int) *actor {
	if a := s.actors[index]; a != nil {
		return a
	}
	a := &actor{Channel: s.open(connectionOf(index)), stage: s, index: index}
	a.closed = a.NotifyClose(make(chan *amqp091.Error, 1))
	a.returns, a.cancels = a.NotifyReturn(make(chan amqp091.Return, 100)), a.NotifyCancel(make(chan string, 100))
	if index == inTx {
		require.NoError(s.t, a.Tx())
	} else {
		require.NoError(s.t, a.Confirm(false))
	}
	s.actors[index] = a
	return a
}

// play returns the response to a step, or the error with which the server has closed the channel or the connection.
func (s *stage) play(st step) string {
	a := s.actor(st.channel)
	response, err := st.do(a)
	if err == nil && !a.IsClosed() {
		err = a.roundTrip()
	}
	if !a.IsClosed() && err == nil {
		return response
	}
	select {
	case reason := <-a.closed:
		if reason != nil {
			name, _, _ := strings.Cut(reason.Reason, " ")
			response = fmt.Sprint(reason.Code, " ", name)
		}
	case <-time.After(patience):
		s.t.Fatalf("%v: %v, but the channel is open", st, err)
	}
	s.actors[st.channel] = nil
	for i := range s.actors {
		if conn := s.conns[connectionOf(i)]; conn != nil && conn.IsClosed() {
			s.actors[i] = nil
		}
	}
	return response
}

// roundTrip returns when the server has handled what the channel has sent.
func (a *actor) roundTrip() error {
	return a.ExchangeDeclarePassive("amq.direct", "direct", true, false, false, false, nil)
}

// observe returns the counts of every queue, and then the events of every channel. commit forgets those events.
func (s *stage) observe() (view string, commit func()) {
	var b strings.Builder
	byName := func(a, b resource) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) }
	for _, q := range slices.SortedFunc(maps.Keys(s.queues), byName) {
		state, err := s.observer(q.conn).QueueDeclarePassive(q.name, false, false, false, false, nil)
		if reason, ok := errors.AsType[*amqp091.Error](err); ok {
			fmt.Fprintf(&b, "queue %.20s: %d\n", q.name, reason.Code)
			continue
		}
		require.NoError(s.t, err)
		fmt.Fprintf(&b, "queue %.20s: %d ready, %d consumers\n", q.name, state.Messages, state.Consumers)
	}
	for _, a := range s.actors {
		if a != nil {
			require.NoError(s.t, a.roundTrip(), "channel %d", a.index)
			a.takeNotices()
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	seen := s.mu.events
	for i, events := range seen {
		for _, event := range slices.Sorted(slices.Values(events)) { // deliveries begin with their tags
			fmt.Fprintf(&b, "channel %d: %s\n", i, event)
		}
	}
	return b.String(), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for i := range seen {
			s.mu.events[i] = s.mu.events[i][len(seen[i]):]
		}
	}
}

func (a *actor) takeNotices() {
	for len(a.returns) > 0 {
		r := <-a.returns
		a.note(fmt.Sprintf("returned %d %s %q %q %q %s", r.ReplyCode, r.ReplyText, r.Exchange, hideReplyTo(r.RoutingKey), r.Body, describeValue(r.Headers)))
	}
	for len(a.cancels) > 0 {
		a.consuming, a.cancelled = false, a.cancelled+1
		a.note("cancelled " + <-a.cancels)
	}
}

func (a *actor) note(event string) {
	a.stage.mu.Lock()
	defer a.stage.mu.Unlock()
	a.stage.mu.events[a.index] = append(a.stage.mu.events[a.index], event)
}

// take keeps a delivery until a step settles it, and describes it.
func (a *actor) take(d amqp091.Delivery, autoAck bool) string {
	a.stage.mu.Lock()
	defer a.stage.mu.Unlock()
	if !autoAck {
		a.held = append(a.held, d.DeliveryTag)
	}
	if d.ReplyTo != "" {
		a.stage.mu.replyTo = d.ReplyTo
	}
	properties := []string{d.ContentType, d.ContentEncoding, d.CorrelationId, hideReplyTo(d.ReplyTo), d.Expiration, d.MessageId, d.Type, d.UserId, d.AppId}
	return fmt.Sprintf("tag %03d %.20q of %d bytes from %q %q redelivered=%v mode=%d priority=%d time=%d %s %s", d.DeliveryTag, d.Body, len(d.Body),
		d.Exchange, hideReplyTo(d.RoutingKey), d.Redelivered, d.DeliveryMode, d.Priority, max(d.Timestamp.Unix(), 0),
		strings.Join(properties, "|"), describeValue(d.Headers))
}

var directReplyAddress = regexp.MustCompile(`^(amq\.rabbitmq\.reply-to\.).+`)

// hideReplyTo removes the part of a direct reply's address that the server chooses.
func hideReplyTo(key string) string { return directReplyAddress.ReplaceAllString(key, "$1*") }

// describeValue shows a field's value with its type. Of the time of a death it shows only the type.
func describeValue(value any) string {
	var parts []string
	switch v := value.(type) {
	case amqp091.Table:
		for _, name := range slices.Sorted(maps.Keys(v)) {
			if _, isTime := v[name].(time.Time); isTime && name == "time" {
				parts = append(parts, "time")
			} else {
				parts = append(parts, name+"="+describeValue(v[name]))
			}
		}
		return "{" + strings.Join(parts, " ") + "}"
	case []any:
		for _, element := range v {
			parts = append(parts, describeValue(element))
		}
		return "[" + strings.Join(parts, " ") + "]"
	case string:
		return fmt.Sprintf("%q", v)
	}
	return fmt.Sprintf("%T(%v)", value, value)
}

// compare plays steps on both servers. After each, the responses, the queues' counts and what the channels have
// received must be the same. Deliveries and dead letters take their time, so it looks until both servers agree twice
// in a row.
func compare(t *testing.T, rabbitMQ, gateway string, steps []step) {
	reference, ours := newStage(t, rabbitMQ), newStage(t, gateway)
	defer reference.clear()
	defer ours.clear()
	for i, st := range steps {
		history := fmt.Sprintf("RabbitMQ is expected, after these steps:\n%v", steps[:i+1])
		want, got := reference.play(st), ours.play(st)
		if st.differs != nil {
			require.Equal(t, *st.differs, difference{st.differs.name, want, got}, history)
			continue
		}
		require.Equal(t, want, got, history)
		agreed := "none"
		settled := testwait.Holds(*settleTime, func() bool {
			var commitReference, commitOurs func()
			want, commitReference = reference.observe()
			got, commitOurs = ours.observe()
			switch {
			case want != got:
				agreed = "none"
				return false
			case want != agreed:
				agreed = want
				return false
			}
			commitReference()
			commitOurs()
			return true
		})
		require.Equal(t, want, got, history)
		require.True(t, settled, "the servers keep changing. %s", history)
	}
}
