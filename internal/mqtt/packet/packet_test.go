package packet_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/mqtt/packettest"
)

var versions = []packet.Version{packet.V31, packet.V311, packet.V5}

func unhex(s string) []byte {
	b, err := hex.DecodeString(strings.ReplaceAll(s, " ", ""))
	if err != nil {
		panic(err)
	}
	return b
}

// read decodes the first packet of data. It reads a CONNECT as a connection's first packet.
func read(data []byte, v packet.Version, fromServer bool) (packet.Packet, error) {
	if len(data) > 0 && packet.Type(data[0]>>4) == packet.TypeConnect {
		v = 0
	}
	return (&packet.Reader{Source: bytes.NewReader(data), Version: v, FromServer: fromServer}).Read()
}

func TestEncodings(t *testing.T) {
	why := packet.Properties{ReasonString: "x"}
	subscribe := &packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{
		{Filter: "#", QoS: 1, NoLocal: true, RetainAsPublished: true, RetainHandling: packet.SendNoRetained},
	}}
	for _, c := range []struct {
		version packet.Version
		packet  packet.Packet
		want    string
	}{
		{packet.V31, &packet.Connect{ClientID: "c", KeepAlive: 60}, "100f 00064d5149736470 03 00 003c 000163"},
		{packet.V5, &packet.Connect{Password: []byte{}, Will: &packet.Will{Topic: "a", QoS: 2}}, "1015 00044d515454 05 54 0000 00 0000 00 000161 0000 0000"},
		{0, &packet.Connack{Code: packet.UnsupportedProtocolVersion, Properties: why}, "2002 00 01"},
		{packet.V31, &packet.Connack{SessionPresent: true}, "2002 00 00"},
		{packet.V311, &packet.Connack{Code: packet.QuotaExceeded}, "2002 00 03"},
		{packet.V5, &packet.Connack{Code: packet.QuotaExceeded, Properties: why}, "2007 00 97 04 1f000178"},
		{packet.V5, &packet.Publish{Topic: "a", ID: 7, QoS: 1, Dup: true, Retain: true, Payload: []byte("p")}, "3b07 000161 0007 00 70"},
		{packet.V311, &packet.Pubrel{ID: 7, Code: packet.PacketIdentifierNotFound}, "6202 0007"},
		{packet.V5, &packet.Puback{ID: 7}, "4002 0007"},
		{packet.V311, subscribe, "8206 0001 000123 01"},
		{packet.V5, subscribe, "8207 0001 00 000123 2d"},
		{packet.V311, &packet.Suback{ID: 1, Codes: []packet.ReasonCode{1, packet.NotAuthorized}}, "9004 0001 01 80"},
		{packet.V311, &packet.Unsuback{ID: 1, Codes: []packet.ReasonCode{0}}, "b002 0001"},
		{packet.V5, &packet.Disconnect{}, "e000"},
	} {
		require.Equal(t, unhex(c.want), packet.Append(nil, c.version, c.packet), "%v in version %v", c.packet.Type(), c.version)
	}
}

func TestViolations(t *testing.T) {
	const mqtt, v3, v5, client, server = "00044d515454", packet.V311, packet.V5, false, true
	for _, c := range []struct {
		version    packet.Version
		fromServer bool
		data, want string
	}{
		{0, client, "47", "protocol error: PUBACK: the first packet must be CONNECT"},
		{v5, client, "00", "malformed packet: packet type 0: the type is reserved"},
		{v3, client, "f0", "malformed packet: AUTH: the type is reserved"},
		{v3, client, "6a", "malformed packet: PUBREL: the flags are 1010 instead of 0010"},
		{v5, client, "20", "protocol error: CONNACK: only a server"},
		{v3, server, "e0", "protocol error: DISCONNECT: only a client"},
		{v5, client, "30 ffffffff", "malformed packet: PUBLISH: the remaining length"},
		{v5, client, "c0 8000", "malformed packet: PINGREQ: the remaining length"},
		{v5, client, "c001 00", "malformed packet: PINGREQ: 1 bytes follow"},
		{0, client, "1004 000158 04", `malformed packet: CONNECT: unknown protocol "X"`},
		{0, client, "1007" + mqtt + "03", "unsupported protocol version: CONNECT: unknown level 3"},
		{0, client, "1008" + mqtt + "04 01", "malformed packet: CONNECT: the reserved flag"},
		{0, client, "1008" + mqtt + "04 40", "malformed packet: CONNECT: a password without"},
		{0, client, "100c" + mqtt + "04 22 0000 0000", "malformed packet: CONNECT: will QoS or will retain without"},
		{0, client, "100c" + mqtt + "04 1e 0000 0000", "malformed packet: CONNECT: QoS is 3"},
		{0, client, "100c" + mqtt + "04 82 0000 0000", "malformed packet: CONNECT: user name is cut short"},
		{0, client, "100c" + mqtt + "04 00 0000 0000", "client identifier not valid"},
		{0, client, "1011" + mqtt + "04 06 0000 0000 000123 0000", "topic name invalid: CONNECT: will topic"},
		{0, client, "1010" + mqtt + "05 02 0000 03 210000 0000", "protocol error: CONNECT: receive maximum is 0"},
		{0, client, "1012" + mqtt + "05 02 0000 05 2700000000 0000", "protocol error: CONNECT: maximum packet size is 0"},
		{0, client, "1010" + mqtt + "05 02 0000 03 160000 0000", "protocol error: CONNECT: no authentication method"},
		{0, client, "1011" + mqtt + "05 06 0000 00 0000 03 230001", "malformed packet: CONNECT: misplaced property: topic alias"},
		{v3, server, "2002 01 05", "protocol error: CONNACK: a refusal says"},
		{v3, server, "2002 00 06", "protocol error: CONNACK: unknown return code"},
		{v3, server, "2002 02 00", "malformed packet: CONNACK: a reserved flag"},
		{v3, client, "3605 000161 0001", "malformed packet: PUBLISH: QoS is 3"},
		{v3, client, "3803 000161", "malformed packet: PUBLISH: DUP"},
		{v3, client, "3205 000161 0000", "protocol error: PUBLISH: packet identifier is 0"},
		{v3, client, "3003 00012b", "topic name invalid"},
		{v3, client, "3003 000100", "malformed packet: PUBLISH: topic name is not UTF-8"},
		{v3, client, "3005 0003eda080", "malformed packet: PUBLISH: topic name is not UTF-8"},
		{v5, client, "3003 0000 00", "protocol error: PUBLISH: neither"},
		{v5, client, "3006 0000 03 230000", "topic alias invalid"},
		{v5, client, "3005 000161 8000", "malformed packet: PUBLISH: property length"},
		{v5, client, "3007 000161 02 2300 01", "malformed packet: PUBLISH: topic alias is cut short"},
		{v5, client, "3005 000161 01 04", "malformed packet: PUBLISH: unknown property 0x04"},
		{v5, client, "3008 000161 04 0100 0100", "protocol error: PUBLISH: repeated property"},
		{v5, client, "3006 000161 02 0102", "protocol error: PUBLISH: payload format indicator is 2"},
		{v5, client, "3006 000161 02 0b01", "protocol error: PUBLISH: only a server may send a subscription"},
		{v5, client, "3008 000161 04 08000123", "protocol error: PUBLISH: response topic"},
		{v5, client, "4003 0001 92", "protocol error: PUBACK: reason code 0x92"},
		{v3, server, "9003 0001 87", "protocol error: SUBACK: reason code 0x87"},
		{v3, client, "8202 0001", "protocol error: SUBSCRIBE: no topic filter"},
		{v3, client, "a202 0001", "protocol error: UNSUBSCRIBE: no topic filter"},
		{v3, client, "8207 0001 00026123 00", "topic filter invalid"},
		{v3, client, "8206 0001 000161 04", "malformed packet: SUBSCRIBE: a reserved"},
		{v5, client, "8207 0001 00 000161 30", "protocol error: SUBSCRIBE: retain handling"},
		{v5, client, "8210 0001 00 000a2473686172652f672f61 04", "protocol error: SUBSCRIBE: a shared"},
		{v5, client, "8205 0001 02 0b00", "protocol error: SUBSCRIBE: subscription identifier is 0"},
		{v5, client, "8207 0001 04 0b01 0b02", "protocol error: SUBSCRIBE: repeated property"},
		{v5, server, "e007 00 05 1100000001", "protocol error: DISCONNECT: only a client may send a session"},
	} {
		_, err := read(unhex(c.data), c.version, c.fromServer)
		require.IsType(t, &packet.Error{}, err, c.data)
		require.ErrorContains(t, err, c.want, c.data)
	}
}

func TestConnectSetsTheVersion(t *testing.T) {
	connect := packet.Append(nil, packet.V5, &packet.Connect{})
	r := packet.Reader{Source: bytes.NewReader(bytes.Repeat(connect, 2))}
	_, err := r.Read()
	require.NoError(t, err)
	_, err = r.Read()
	require.EqualError(t, err, "protocol error: CONNECT: a connection has only one")

	connect[9] |= 1 // the reserved flag
	r = packet.Reader{Source: bytes.NewReader(connect)}
	_, err = r.Read()
	require.Error(t, err)
	require.Equal(t, packet.V5, r.Version, "the refusal must be sent in the client's version")
}

// stutter gives its data in pieces of random sizes, with timeouts between some.
type stutter struct {
	rng  *rand.Rand
	data io.Reader
}

func (s stutter) Read(b []byte) (int, error) {
	if s.rng.IntN(4) == 0 {
		return 0, os.ErrDeadlineExceeded
	}
	return s.data.Read(b[:min(len(b), 1<<s.rng.IntN(14))])
}

func TestRandomStreams(t *testing.T) {
	for seed := range uint64(60) {
		rng := rand.New(rand.NewPCG(seed, 0))
		v, fromServer := versions[seed%3], seed%2 == 0
		var sent, got []packet.Packet
		var stream []byte
		for len(sent) < 40 {
			p := packettest.Random(rng, v, fromServer)
			if first := len(sent) == 0 && !fromServer; first == (p.Type() == packet.TypeConnect) {
				size := len(stream)
				sent, stream = append(sent, p), packet.Append(stream, v, p)
				require.Equal(t, len(stream)-size, packet.Size(v, p), "seed %d", seed)
			}
		}
		r := packet.Reader{Source: stutter{rng, bytes.NewReader(stream)}, FromServer: fromServer}
		if fromServer {
			r.Version = v
		}
		for p, err := r.Read(); err != io.EOF; p, err = r.Read() {
			if err != os.ErrDeadlineExceeded {
				require.NoError(t, err, "seed %d", seed)
				got = append(got, p)
			}
		}
		require.Equal(t, sent, got, "seed %d", seed)
	}
}

// watched records the size of each buffer that a Reader offers.
type watched struct {
	io.Reader
	offers []int
}

func (w *watched) Read(b []byte) (int, error) {
	w.offers = append(w.offers, len(b))
	return w.Reader.Read(b)
}

func TestBufferFollowsTheBytes(t *testing.T) {
	large := packet.Append(nil, packet.V5, &packet.Publish{Topic: "a", Payload: make([]byte, 1<<20)})
	readLarge := func(sent, limit int) (*packet.Reader, *watched, error) {
		source := &watched{Reader: bytes.NewReader(large[:sent])}
		r := &packet.Reader{Source: source, Version: packet.V5, SizeMax: limit}
		_, err := r.Read()
		return r, source, err
	}
	_, source, err := readLarge(len(large), len(large)-1)
	require.EqualError(t, err, "packet too large: PUBLISH: 1048584 bytes exceed the limit of 1048583")
	require.Equal(t, []int{512}, source.offers)

	_, source, err = readLarge(10_000, 0)
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
	for _, size := range source.offers {
		require.Less(t, size, 10_000)
	}

	r, source, err := readLarge(len(large), len(large))
	require.NoError(t, err)
	_, err = r.Read()
	require.Equal(t, io.EOF, err)
	require.Equal(t, 512, source.offers[len(source.offers)-1], "the buffer while idle")
}

func TestFieldsTooLong(t *testing.T) {
	long := strings.Repeat("a", 1<<16)
	require.False(t, packet.ValidString(long))
	require.True(t, packet.ValidString(long[1:]))
	for _, p := range []*packet.Publish{
		{Topic: long},
		{Topic: "a", Properties: packet.Properties{CorrelationData: []byte(long)}},
		{Topic: "a", Properties: packet.Properties{SubscriptionIDs: []uint32{1 << 28}}},
	} {
		require.Equal(t, packet.SizeMax+1, packet.Size(packet.V5, p))
		require.Panics(t, func() { packet.Append(nil, packet.V5, p) })
	}
}

func TestAppendDoesNotAllocate(t *testing.T) {
	buf, payload := make([]byte, 0, 200), make([]byte, 100)
	require.Zero(t, testing.AllocsPerRun(10, func() {
		packet.Append(buf, packet.V5, &packet.Publish{Topic: "a/b", QoS: 1, ID: 1, Payload: payload})
	}))
}

// Whatever the Reader accepts must survive being written and read again; whatever it refuses must have a reason that
// can be sent.
func FuzzRead(f *testing.F) {
	rng := rand.New(rand.NewPCG(1, 0))
	for i := range 90 {
		v, fromServer := versions[i%3], i%2 == 0
		f.Add(packet.Append(nil, v, packettest.Random(rng, v, fromServer)), byte(i%3), fromServer)
	}
	f.Fuzz(func(t *testing.T, data []byte, version byte, fromServer bool) {
		v := versions[version%3]
		p, err := read(data, v, fromServer)
		if violation, ok := errors.AsType[*packet.Error](err); ok {
			require.True(t, violation.Code.Failed())
			require.True(t, packet.ValidString(violation.Text))
			return
		} else if err != nil {
			require.Contains(t, []error{io.EOF, io.ErrUnexpectedEOF}, err)
			return
		}
		if connect, ok := p.(*packet.Connect); ok {
			v = connect.Version
		}
		again, err := read(packet.Append(nil, v, p), v, fromServer)
		require.NoError(t, err)
		require.Equal(t, p, again)
	})
}
