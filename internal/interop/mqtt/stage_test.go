package mqtt_test

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
)

// markerTopic carries a numbered message after each step. Both servers deliver in the order in which they accepted, so
// a client that has the marker has all that the step caused. No filter of a script matches the topic.
const markerTopic = "$script/marker"

// A stage plays steps on one server, from one goroutine.
type stage struct {
	t        *testing.T
	addr     string
	clients  [len(clientVersions)]*rawClient
	observer *rawClient // sees every message, and sends the marker for a client that has left
	markers  int
	// unacknowledged has the messages that each client received while it was deaf.
	unacknowledged [len(clientVersions)][]*packet.Publish
}

// An outcome is what a step caused: the response, and the messages that each client received.
type outcome struct {
	client         int               // that took the step
	unacknowledged []*packet.Publish // by that client, in earlier steps
	response       string
	received       [len(clientVersions)][]*packet.Publish
}

// String keeps the order within each topic, which is all that the specification fixes.
func (o outcome) String() string {
	lines := []string{o.response}
	for client, messages := range o.received {
		byTopic := func(a, b *packet.Publish) int { return strings.Compare(a.Topic, b.Topic) }
		for _, m := range slices.SortedStableFunc(slices.Values(messages), byTopic) {
			lines = append(lines, fmt.Sprint("client ", client, " received ", describe(m)))
		}
	}
	return strings.Join(lines, "\n")
}

func describe(m *packet.Publish) string {
	p := m.Properties
	return fmt.Sprintf("%s %q qos=%d retain=%v dup=%v ids=%v %v", m.Topic, m.Payload, m.QoS, m.Retain, m.Dup,
		slices.Sorted(slices.Values(p.SubscriptionIDs)), []any{p.PayloadIsUTF8, p.ContentType, p.ResponseTopic, p.CorrelationData, p.User})
}

func newStage(t *testing.T, addr string) *stage {
	s := &stage{t: t, addr: addr, observer: dialRaw(t, addr, packet.V5)}
	s.observer.request(&packet.Connect{ClientID: "observer", CleanStart: true})
	s.observer.request(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: "#"}, {Filter: "$x/#"}, {Filter: markerTopic}}})
	return s
}

func (s *stage) play(st step) (o outcome) {
	c := s.clients[st.client]
	o.client, o.unacknowledged = st.client, s.unacknowledged[st.client]
	s.observer.received = nil
	switch p := st.packet.(type) {
	case *packet.Connect:
		old := c
		c = dialRaw(s.t, s.addr, clientVersions[st.client])
		if o.response = c.request(p); old != nil {
			old.awaitEnd()
		}
		c.request(&packet.Subscribe{ID: 60_000, Subscriptions: []packet.Subscription{{Filter: markerTopic, QoS: 1}}})
	case nil:
		require.NoError(s.t, c.conn.CloseWrite())
		c.awaitEnd()
		c = nil
	case *packet.Disconnect:
		c.send(p)
		c.awaitEnd()
		c = nil
	default:
		c.deaf = st.deaf
		o.response = c.request(p)
	}
	s.clients[st.client] = c
	if st.will != nil {
		s.observer.awaitPayload(st.will.Payload)
	}
	if c == nil {
		c = s.observer
	}
	s.markers++
	marker := fmt.Append(nil, "marker ", s.markers)
	c.request(&packet.Publish{Topic: markerTopic, Payload: marker, QoS: 1, ID: 60_001})
	s.observer.awaitPayload(marker)
	for i, c := range s.clients {
		if c != nil {
			c.awaitPayload(marker)
			c.settle()
			o.received[i] = slices.DeleteFunc(c.received, func(m *packet.Publish) bool { return m.Topic == markerTopic })
			c.received = nil
		}
	}
	if st.deaf {
		s.unacknowledged[st.client] = append(o.unacknowledged, merged(o.received[st.client])...)
	}
	return o
}

// A rawClient speaks through our own codec, and reads only when it is told to.
type rawClient struct {
	t        *testing.T
	conn     *net.TCPConn
	version  packet.Version
	reader   *packet.Reader
	deaf     bool // it acknowledges no message
	received []*packet.Publish
	pubrels  int // that the server owes
}

func dialRaw(t *testing.T, addr string, v packet.Version) *rawClient {
	conn := dial(t, addr)
	return &rawClient{t: t, conn: conn, version: v, reader: &packet.Reader{Source: conn, Version: v, FromServer: true}}
}

func (c *rawClient) send(p packet.Packet) {
	_, err := c.conn.Write(packet.Append(nil, c.version, p))
	require.NoError(c.t, err)
}

func (c *rawClient) read() (packet.Packet, error) {
	require.NoError(c.t, c.conn.SetReadDeadline(time.Now().Add(patience)))
	return c.reader.Read()
}

// next reads a packet. It returns a response, and handles anything else itself.
func (c *rawClient) next() (response packet.Packet) {
	p, err := c.read()
	require.NoError(c.t, err)
	switch p := p.(type) {
	case *packet.Publish:
		switch c.received = append(c.received, p); {
		case c.deaf:
		case p.QoS == 1:
			c.send(&packet.Puback{ID: p.ID})
		case p.QoS == 2:
			c.send(&packet.Pubrec{ID: p.ID})
			c.pubrels++
		}
	case *packet.Pubrel:
		c.send(&packet.Pubcomp{ID: p.ID})
		c.pubrels--
	default:
		return p
	}
	return nil
}

// request sends p, and describes the response.
func (c *rawClient) request(p packet.Packet) string {
	c.send(p)
	if m, ok := p.(*packet.Publish); ok && m.QoS == 0 {
		return ""
	}
	var response packet.Packet
	for response == nil {
		response = c.next()
	}
	switch r := response.(type) {
	case *packet.Connack:
		return fmt.Sprint("CONNACK ", r.Code, " present=", r.SessionPresent)
	case *packet.Puback:
		return fmt.Sprint("PUBACK ", r.ID, r.Code)
	case *packet.Pubrec:
		return fmt.Sprint("PUBREC ", r.ID, r.Code, ", ", c.request(&packet.Pubrel{ID: r.ID}))
	case *packet.Pubcomp:
		return fmt.Sprint("PUBCOMP ", r.ID, r.Code)
	case *packet.Suback:
		return fmt.Sprint("SUBACK ", r.ID, r.Codes)
	case *packet.Unsuback:
		return fmt.Sprint("UNSUBACK ", r.ID, r.Codes)
	}
	require.IsType(c.t, &packet.Pingresp{}, response, "%+v", response)
	return "PINGRESP"
}

func (c *rawClient) awaitPayload(payload []byte) {
	for !slices.ContainsFunc(c.received, func(m *packet.Publish) bool { return slices.Equal(m.Payload, payload) }) {
		require.Nil(c.t, c.next())
	}
}

// settle completes the exchanges of QoS 2, and returns when the server has read all acknowledgements.
func (c *rawClient) settle() {
	for c.pubrels > 0 {
		require.Nil(c.t, c.next())
	}
	c.request(&packet.Pingreq{})
}

// awaitEnd reads until the server closes the connection, and returns the reason that it gave, if any.
func (c *rawClient) awaitEnd() (reason string) {
	for {
		p, err := c.read()
		switch p := p.(type) {
		case *packet.Disconnect:
			reason = p.Code.String()
		case *packet.Connack:
			reason = p.Code.String()
		case nil:
			_, violation := errors.AsType[*packet.Error](err)
			require.False(c.t, violation || errors.Is(err, os.ErrDeadlineExceeded), err)
			return reason
		}
	}
}
