package session_test

import (
	"bytes"
	"io"
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// model is a log of one partition, a gateway that may crash between any two steps, and a client.
type model struct {
	*testing.T
	random *rand.Rand
	log    []*session.Message
	stored []byte

	s       *session.Session
	offered int64
	window  int
	toRead  []packet.Packet // by the client
	toAck   []packet.Packet // by the gateway

	unacked map[uint16]bool // on this connection
	taken   map[uint16]bool
	got     []int
}

func (m *model) save() {
	state := new(session.State)
	m.s.Snapshot(state, session.Offsets{"log": {m.offered}})
	m.stored = state.Encode()
}

func (m *model) reconnect(crashed bool) {
	state, err := session.Decode(m.stored)
	require.NoError(m, err)
	if crashed {
		state.Orphan(1)
	}
	m.stored = state.Encode()
	messages := map[session.Position]*session.Message{}
	for _, sent := range state.Sent {
		messages[sent.Position] = m.log[sent.Offset]
	}
	m.window = 1 + m.random.IntN(5)
	m.s = session.Resume(state, messages, session.Limits{Version: packet.V5, Window: m.window, PacketBytesMax: packet.SizeMax})
	m.offered, m.toRead, m.toAck, m.unacked = state.Next.At("log", 0), nil, nil, map[uint16]bool{}
}

func (m *model) offer() {
	if int(m.offered) < len(m.log) && m.s.Offer(session.Delivery{Message: m.log[m.offered], QoS: m.log[m.offered].QoS}, 1000) {
		m.offered++
	}
}

func (m *model) write() {
	out := m.s.Drain(nil)
	for d := m.s.Next(); d != nil; d = m.s.Next() {
		payload := d.Message.Payload
		out, _ = m.s.Send(out, d, session.Time{})
		out = m.s.Drain(append(out, payload...))
	}
	if m.s.TakeUnsaved() {
		m.save()
	}
	for r := (&packet.Reader{Source: bytes.NewReader(out), Version: packet.V5, FromServer: true}); ; {
		p, err := r.Read()
		if err != nil {
			require.Equal(m, io.EOF, err)
			return
		}
		m.toRead = append(m.toRead, p)
	}
}

func (m *model) read() {
	if len(m.toRead) == 0 {
		return
	}
	switch p := m.toRead[0].(type) {
	case *packet.Pubrel:
		delete(m.taken, p.ID)
		m.toAck = append(m.toAck, &packet.Pubcomp{ID: p.ID})
	case *packet.Publish:
		m.unacked[p.ID] = true
		require.LessOrEqual(m, len(m.unacked), m.window)
		n, _ := strconv.Atoi(string(p.Payload))
		if p.QoS == 1 || !m.taken[p.ID] {
			m.got = append(m.got, n)
		}
		if p.QoS == 2 {
			m.taken[p.ID], m.toAck = true, append(m.toAck, &packet.Pubrec{ID: p.ID})
		} else {
			m.toAck = append(m.toAck, &packet.Puback{ID: p.ID})
		}
	}
	m.toRead = m.toRead[1:]
}

func (m *model) acknowledge() {
	if len(m.toAck) == 0 {
		return
	}
	switch p := m.toAck[0].(type) {
	case *packet.Puback:
		delete(m.unacked, p.ID)
		m.s.Puback(p.ID)
	case *packet.Pubrec:
		m.s.Pubrec(p.ID, p.Code)
	case *packet.Pubcomp:
		delete(m.unacked, p.ID)
		m.s.Pubcomp(p.ID)
	}
	m.toAck = m.toAck[1:]
}

// Every message comes, in order and within the window, and one of QoS 2 comes once.
func TestDeliveryThroughCrashes(t *testing.T) {
	for seed := range uint64(100) {
		m := &model{T: t, random: rand.New(rand.NewPCG(seed, 0)), stored: (&session.State{LastID: 65_500}).Encode(), taken: map[uint16]bool{}}
		for n := range 60 {
			m.log = append(m.log, &session.Message{
				Log: "log", Offset: int64(n), Topic: "t", Payload: []byte(strconv.Itoa(n)), QoS: byte(1 + m.random.IntN(2)), Size: 200,
			})
		}
		m.reconnect(false)
		steps := []func(){m.offer, m.write, m.read, m.acknowledge}
		for i := range 2000 {
			steps[m.random.IntN(len(steps))]()
			if i < 600 && m.random.IntN(30) == 0 {
				crashed := m.random.IntN(2) == 0
				if !crashed {
					m.save()
				}
				m.reconnect(crashed)
			}
		}
		next := 0
		for _, n := range m.got {
			require.True(t, n == next || (n < next && m.log[n].QoS == 1), "seed %d: %d comes when %d is next", seed, n, next)
			next = max(next, n+1)
		}
		require.Len(t, m.log, next, "seed %d", seed)
		require.Empty(t, m.taken, "seed %d", seed)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte(`{"format":1,"subscriptions":[{"filter":"a","owed":{"to":3}}],"sent":[{"id":1,"qos":2}],"next":{"log":[1]},"received":{"1":null}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		state, err := session.Decode(data)
		if err != nil {
			return
		}
		s, again := session.Resume(state, nil, session.Limits{Version: packet.V5, Window: 1}), new(session.State)
		s.Drain(nil)
		s.Snapshot(again, session.Offsets{})
		_, err = session.Decode(again.Encode())
		require.NoError(t, err)
	})
}
