package frame

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
)

func encode(channel uint16, m Method) []byte {
	var w Writer
	w.Method(channel, m)
	return w.Swap(nil)
}

func reader(input string) *Reader { return &Reader{Source: strings.NewReader(input), SizeMax: SizeMin} }

func decode(r *Reader) (Method, error) {
	f, err := r.Read()
	if err != nil {
		return nil, err
	}
	return r.Method(f)
}

// The bytes are worked out from the specification's tables.
func TestGoldenBytes(t *testing.T) {
	for _, c := range []struct {
		method  Method
		payload string
	}{
		{TxCommit, "\x00\x5a\x00\x14"},
		{ExchangeUnbindOK, "\x00\x28\x00\x33"},
		{&Tune{2047, 131072, 60}, "\x00\x0a\x00\x1e\x07\xff\x00\x02\x00\x00\x00\x3c"},
		{&Open{"/"}, "\x00\x0a\x00\x28\x01/\x00\x00"},
		{&ChannelOpenOK{}, "\x00\x14\x00\x0b\x00\x00\x00\x00"},
		{&ChannelClose{404, "no", IDOf(&Get{})}, "\x00\x14\x00\x28\x01\x94\x02no\x00\x3c\x00\x46"},
		{&QueueDeclare{Queue: "q", Durable: true, NoWait: true}, "\x00\x32\x00\x0a\x00\x00\x01q\x12\x00\x00\x00\x00"},
		{&QueueUnbind{"q", "e", "k", Table("\x00\x00\x00\x03\x01aV")}, "\x00\x32\x00\x32\x00\x00\x01q\x01e\x01k\x00\x00\x00\x03\x01aV"},
		{&Publish{Key: "k", Mandatory: true}, "\x00\x3c\x00\x28\x00\x00\x00\x01k\x01"},
		{&Deliver{"c", 258, true, "e", "k"}, "\x00\x3c\x00\x3c\x01c\x00\x00\x00\x00\x00\x00\x01\x02\x01\x01e\x01k"},
		{&Nack{Tag: 1, Requeue: true}, "\x00\x3c\x00\x78\x00\x00\x00\x00\x00\x00\x00\x01\x02"},
	} {
		want := "\x01\x01\x02\x00\x00\x00" + string(rune(len(c.payload))) + c.payload + "\xce"
		require.Equal(t, []byte(want), encode(258, c.method), "%v", IDOf(c.method))
		m, err := decode(reader(want))
		require.NoError(t, err)
		require.Equal(t, c.method, m)
	}
}

func randomMethod(rng *rand.Rand, id ID) Method {
	m := newMethod(id)
	if m == id {
		return m
	}
	for _, f := range reflect.ValueOf(m).Elem().Fields() {
		text := strings.Repeat(string(rune('a'+rng.IntN(26))), []int{0, 1, 9, 255}[rng.IntN(4)])
		switch f.Kind() {
		case reflect.Bool:
			f.SetBool(rng.IntN(2) == 0)
		case reflect.String:
			f.SetString(text)
		case reflect.Slice:
			if text != "" {
				f.SetBytes(append([]byte{0, 0, 0, byte(len(text))}, text...))
			}
		default:
			f.SetUint(rng.Uint64())
		}
	}
	return m
}

func TestEveryMethodSurvivesAndNoPartOfOneDecodes(t *testing.T) {
	require.Len(t, kinds, 66)
	for seed := range uint64(5) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var w Writer
		var sent []Method
		for _, id := range slices.Sorted(maps.Keys(kinds)) {
			for range 2 { // the second is decoded over the first
				sent = append(sent, randomMethod(rng, id))
				w.Method(7, sent[len(sent)-1])
			}
		}
		r := Reader{Source: iotest.HalfReader(bytes.NewReader(w.Swap(nil))), SizeMax: SizeMin}
		for _, want := range sent {
			f, err := r.Read()
			require.NoError(t, err, "seed %d", seed)
			for _, payload := range [][]byte{f.Payload[:rng.IntN(len(f.Payload))], append(f.Payload, 0)} {
				_, err := r.Method(Frame{Payload: payload})
				require.ErrorAs(t, err, new(*Error), "seed %d, %v", seed, IDOf(want))
			}
			m, err := r.Method(f)
			require.NoError(t, err, "seed %d", seed)
			require.Equal(t, want, m, "seed %d", seed)
		}
		_, err := r.Read()
		require.ErrorIs(t, err, io.EOF)
	}
}

func TestContentIsSplitIntoFrames(t *testing.T) {
	const full = SizeMin - Overhead
	for size, frames := range map[int]int{0: 0, 1: 1, full: 1, full + 1: 2, 40 * full: 40} {
		var w Writer
		body := bytes.Repeat([]byte("0123456"), size)[:size]
		w.Header(1, size, nil)
		for rest := body; len(rest) > 0; {
			rest = w.Body(1, rest, SizeMin)
		}
		r := Reader{Source: bytes.NewReader(w.Swap(nil)), SizeMax: full}
		f, err := r.Read()
		require.NoError(t, err)
		header, err := f.Header()
		require.NoError(t, err)
		require.Equal(t, Header{ClassBasic, uint64(size), []byte{0, 0}}, header)
		got := []byte{}
		for range frames {
			f, err := r.Read()
			require.NoError(t, err)
			got = append(got, f.Payload...)
		}
		require.Equal(t, body, got)
		_, err = r.Read()
		require.ErrorIs(t, err, io.EOF)
	}
}

func TestMalformedFrames(t *testing.T) {
	for input, want := range map[string]string{
		"\x01\x00\x00\xff\xff\xff\xff":                     "frame_too_large",
		"\x01\x00\x00\x00\x00\x10\x01":                     "frame_too_large",
		"\x08\x00\x00\x00\x00\x00\x00\x00":                 "invalid_frame_end_marker",
		"\x04\x00\x00\x00\x00\x00\x00\xce":                 "unknown_frame",
		"\x01\x00\x00\x00\x00\x00\x01\x00\xce":             "unknown_frame",
		"\x01\x00\x00\x00\x00\x00\x04\x00\x3c\x00\x01\xce": "unknown method 1 of class 60",
		"\x01\x00\x00\x00\x00\x00\x04\x00\x3c\x00\x50\xce": "basic.ack",
		string(encode(1, &Get{Queue: "\xff"})):             "Malformed UTF-8",
	} {
		r := reader(input)
		_, err := decode(r)
		require.ErrorAs(t, err, new(*Error))
		require.ErrorContains(t, err, want)
		require.Len(t, r.buffer, SizeMin)
	}
}

func TestReadGoesOnAfterATimeout(t *testing.T) {
	r := Reader{Source: iotest.TimeoutReader(iotest.OneByteReader(bytes.NewReader(encode(1, TxCommit)))), SizeMax: SizeMin}
	_, err := r.Read()
	require.ErrorIs(t, err, iotest.ErrTimeout)
	m, err := decode(&r)
	require.NoError(t, err)
	require.Equal(t, TxCommit, m)
}

func TestLongTextIsCut(t *testing.T) {
	m, err := decode(reader(string(encode(0, &Close{Text: strings.Repeat("é", 300), Method: TxCommit}))))
	require.NoError(t, err)
	require.Equal(t, &Close{Text: strings.Repeat("é", 127), Method: TxCommit}, m)
}

func TestRepeatedPublishAllocatesNothing(t *testing.T) {
	r := reader(strings.Repeat(string(encode(1, &Publish{Exchange: "orders", Key: "created"})), 101))
	require.Zero(t, testing.AllocsPerRun(100, func() { _, _ = decode(r) }))
}

func FuzzReader(f *testing.F) {
	rng := rand.New(rand.NewPCG(1, 0))
	for _, m := range []Method{&StartOK{}, &Close{}, &QueueDeclare{}, &Consume{}, &Publish{}, &Nack{}, TxCommit} {
		f.Add(encode(1, randomMethod(rng, m.id())))
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		for r := reader(string(input)); ; {
			f, err := r.Read()
			if _, bad := errors.AsType[*Error](err); bad || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
				return
			}
			require.NoError(t, err)
			require.LessOrEqual(t, len(r.buffer), max(2*SizeMin, 2*len(input)))
			_, _ = f.Header()
			if m, err := r.Method(f); err == nil {
				again, err := decode(reader(string(encode(1, m))))
				require.NoError(t, err)
				require.Equal(t, m, again)
			}
		}
	})
}
