package sicknode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/eclipse/paho.mqtt.golang/packets"
)

// Paho's client is not exact in QoS 2: it does not store a PUBREL, and so repeats the PUBLISH after a reconnection, and
// it hands a repeated PUBLISH to its user. So it plays the devices of QoS 1 that subscribe or have a will. The others
// use its codec, and keep their sessions here.

// window is how many messages a publisher has in flight, and ackPause follows each acknowledgement.
const window, ackPause = 8, 50 * time.Millisecond

func mqttPort(p ports) int { return p.mqtt }

func (d *device) noteSession(present bool) {
	if d.hasSession && !present {
		d.forgotten.Store(true)
	}
	d.hasSession = true
}

// connectPaho connects Paho's client, which does not reconnect by itself.
func (d *device) connectPaho(ctx context.Context, options *paho.ClientOptions) (paho.Client, error) {
	client := paho.NewClient(options.AddBroker("tcp://127.0.0.1:0").SetClientID(d.id).SetProtocolVersion(4).SetAutoReconnect(false).
		SetConnectTimeout(silenceMax).SetCustomOpenConnectionFn(func(*url.URL, paho.ClientOptions) (net.Conn, error) { return d.dial(ctx) }))
	token := client.Connect()
	if token.Wait(); token.Error() != nil {
		return nil, token.Error()
	}
	d.noteSession(token.(*paho.ConnectToken).SessionPresent())
	return client, nil
}

// link is a connection of Paho's codec. After an error its methods do nothing.
type link struct {
	conn net.Conn
	err  error
}

func (d *device) connect(ctx context.Context) *link {
	l := new(link)
	l.conn, l.err = d.dial(ctx)
	l.send(&packets.ConnectPacket{MessageType: packets.Connect, ProtocolName: "MQTT", ProtocolVersion: 4, ClientIdentifier: d.id})
	if ack, ok := l.receive().(*packets.ConnackPacket); ok && ack.ReturnCode == packets.Accepted {
		d.noteSession(ack.SessionPresent)
	} else {
		l.err = cmp.Or(l.err, fmt.Errorf("refused: %v", ack))
	}
	return l
}

func (l *link) send(p packets.ControlPacket) {
	if l.err == nil {
		_ = l.conn.SetWriteDeadline(time.Now().Add(silenceMax))
		l.err = p.Write(l.conn)
	}
}

// acknowledge sends a PUBACK, PUBREC, PUBREL or PUBCOMP, which differ only in their fixed headers.
func (l *link) acknowledge(kind byte, id uint16) {
	p := &packets.PubackPacket{MessageType: kind, MessageID: id}
	if kind == packets.Pubrel {
		p.Qos = 1
	}
	l.send(p)
}

func (l *link) receive() (p packets.ControlPacket) {
	if l.err == nil {
		_ = l.conn.SetReadDeadline(time.Now().Add(silenceMax))
		p, l.err = packets.ReadPacket(l.conn)
	}
	if l.err != nil {
		return nil
	}
	return p
}

// publisher sends 1, 2, 3 and so on.
type publisher struct {
	*device
	qos      byte
	orders   *orders
	begun    int
	inFlight []*publication
}

type publication struct {
	number   int
	released bool // its PUBREC has come
}

// packetID is used again as soon as the window allows, which a gateway must not take for a repetition.
func (m *publication) packetID() uint16 { return uint16(m.number%window + 1) }

func (p *publisher) connection(ctx context.Context) error {
	l := p.connect(ctx)
	for _, m := range p.inFlight {
		p.transmit(l, m, true)
	}
	for l.err == nil {
		for !p.orders.stop.Load() && (len(p.inFlight) == 0 || p.begun+1-p.inFlight[0].number < window) {
			p.begun++
			p.inFlight = append(p.inFlight, &publication{number: p.begun})
			p.transmit(l, p.inFlight[len(p.inFlight)-1], false)
		}
		if len(p.inFlight) == 0 {
			return nil
		}
		if ack := l.receive(); ack != nil {
			p.acknowledged(l, ack)
		}
	}
	return l.err
}

func (p *publisher) transmit(l *link, m *publication, again bool) {
	if m.released {
		l.acknowledge(packets.Pubrel, m.packetID())
		return
	}
	l.send(&packets.PublishPacket{
		MessageType: packets.Publish, Qos: p.qos, Dup: again,
		TopicName: p.id, MessageID: m.packetID(), Payload: []byte(strconv.Itoa(m.number)),
	})
}

func (p *publisher) acknowledged(l *link, ack packets.ControlPacket) {
	i := slices.IndexFunc(p.inFlight, func(m *publication) bool { return m.packetID() == ack.Details().MessageID })
	switch _, received := ack.(*packets.PubrecPacket); {
	case i < 0:
		l.err = fmt.Errorf("unexpected: %v", ack)
	case received:
		p.inFlight[i].released = true
		p.transmit(l, p.inFlight[i], false)
	default:
		p.inFlight = slices.Delete(p.inFlight, i, i+1)
		p.flow.note(nil)
		if !p.orders.hurry.Load() {
			wait(nil, ackPause)
		}
	}
}

// subscriber receives all topics. It subscribes only once, and then relies on its session.
type subscriber struct {
	*device
	ledger     *ledger
	subscribed atomic.Bool
	unreleased map[uint16]bool
}

func newSubscriber(d *device, exact bool) *subscriber {
	return &subscriber{device: d, ledger: newLedger(d.id, exact), unreleased: map[uint16]bool{}}
}

func (s *subscriber) deliver(topic string, payload []byte) {
	s.ledger.note(topic, payload)
	s.flow.note(nil)
}

// connection receives at QoS 2.
func (s *subscriber) connection(ctx context.Context) error {
	l := s.connect(ctx)
	if !s.subscribed.Load() {
		l.send(&packets.SubscribePacket{MessageType: packets.Subscribe, Qos: 1, MessageID: 1, Topics: []string{"#"}, Qoss: []byte{2}})
	}
	for l.err == nil {
		switch p := l.receive().(type) {
		case *packets.SubackPacket:
			s.subscribed.Store(p.ReturnCodes[0] == 2)
		case *packets.PubrelPacket:
			delete(s.unreleased, p.MessageID)
			l.acknowledge(packets.Pubcomp, p.MessageID)
		case *packets.PublishPacket:
			if p.Qos < 2 || !s.unreleased[p.MessageID] {
				s.deliver(p.TopicName, p.Payload)
			}
			if p.Qos < 2 {
				l.acknowledge(packets.Puback, p.MessageID)
			} else {
				s.unreleased[p.MessageID] = true
				l.acknowledge(packets.Pubrec, p.MessageID)
			}
		}
	}
	return l.err
}

// pahoConnection receives at QoS 1, with Paho's client.
func (s *subscriber) pahoConnection(ctx context.Context) error {
	lost := make(chan error, 1)
	client, err := s.connectPaho(ctx, paho.NewClientOptions().SetCleanSession(false).SetKeepAlive(silenceMax/2).SetPingTimeout(silenceMax/2).
		SetDefaultPublishHandler(func(_ paho.Client, m paho.Message) { s.deliver(m.Topic(), m.Payload()) }).
		SetConnectionLostHandler(func(_ paho.Client, err error) { lost <- err }))
	if err != nil {
		return err
	}
	defer client.Disconnect(0)
	if !s.subscribed.Load() {
		if token := client.Subscribe("#", 1, nil); !token.WaitTimeout(silenceMax) || token.Error() != nil {
			return errors.New("no SUBACK")
		}
		s.subscribed.Store(true)
	}
	for conn := *s.conn.Load(); ; { // Paho reports no loss of a connection that was closed on its side
		select {
		case err := <-lost:
			return err
		case <-time.After(2 * clockTick):
			if err := conn.SetWriteDeadline(time.Time{}); err != nil {
				return err
			}
		}
	}
}
