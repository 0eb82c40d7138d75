package frame_test

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

const bodyBytesMax = 200 << 10

func reader(source io.Reader, v frame.Version) *frame.Reader {
	return &frame.Reader{Source: bufio.NewReaderSize(source, 16), Version: v, BodyBytesMax: bodyBytesMax}
}

func build(command, body string, pairs ...string) *frame.Frame {
	f := &frame.Frame{Command: command, Body: []byte(body)}
	for i := 0; i < len(pairs); i += 2 {
		f.Add(pairs[i], pairs[i+1])
	}
	return f
}

// requireSame compares frames, and takes nil for empty.
func requireSame(t *testing.T, want, got *frame.Frame, about ...any) {
	t.Helper()
	require.Equal(t, want.Command, got.Command, about...)
	require.Equal(t, append([]frame.Header{}, want.Headers...), append([]frame.Header{}, got.Headers...), about...)
	require.Equal(t, string(want.Body), string(got.Body), about...)
}

func TestRead(t *testing.T) {
	large := strings.Repeat("x", bodyBytesMax)
	for _, c := range []struct {
		version frame.Version
		text    string
		want    *frame.Frame
	}{
		{frame.V12, "\n\r\n\x00SEND\r\na:b\r\n\r\nx\r\n\x00", build("SEND", "x\r\n", "a", "b")},
		{frame.V12, "SEND\na:1\na:2\ne:\nc:x:y\n\n\x00", build("SEND", "", "a", "1", "e", "", "c", "x:y")},
		{frame.V12, "SEND\ncontent-length:3\ncontent-length:1\n\na\x00b\x00", build("SEND", "a\x00b")},
		{frame.V12, "SEND\na\\c: \\n\\r\\\\c \n\n\x00", build("SEND", "", "a:", " \n\r\\c ")},
		{frame.V11, "SEND\na:\\c\rb\n\n\x00", build("SEND", "", "a", ":\rb")},
		{frame.V10, "SEND\na: C:\\new\\t \ncontent-length: 1\n\nx\x00", build("SEND", "x", "a", `C:\new\t `)},
		{frame.V10, "CONNECT\nlogin:a\\cb\npasscode: \\n\\q\n\n\x00", build("CONNECT", "", "login", "a:b", "passcode", ` \n\q`)},
		{frame.V12, "SEND\n\n" + large + "\x00", build("SEND", large)},
		{frame.V12, "SEND\ncontent-length:204800\n\n" + large + "\x00", build("SEND", large)},
	} {
		got, err := reader(strings.NewReader(c.text), c.version).Read()
		require.NoError(t, err, "%.80q", c.text)
		requireSame(t, c.want, got, "%.80q", c.text)
	}
}

// endless repeats a text for ever, so a reader without a bound would not return.
type endless struct {
	text string
	at   int
}

func (e *endless) Read(p []byte) (int, error) {
	n := copy(p, e.text[e.at:])
	e.at = (e.at + n) % len(e.text)
	return n, nil
}

func TestReadRefuses(t *testing.T) {
	for _, c := range []struct{ start, repeated, want string }{
		{"", "S", "more than 65536 bytes"},
		{"SEND\na:", "b", "more than 65536 bytes"},
		{"SEND\n", "a:b\n", "more than 256 headers"},
		{"SEND\n\n", "x", "more than 204800 bytes"},
		{"SEND\ncontent-length:204801\n\n", "\x00", "more than 204800 bytes"},
		{"SEND\ncontent-length:99999999999999999999\n\n", "\x00", "want a number"},
		{"SEND\ncontent-length:-1\n\n", "\x00", "want a number"},
		{"SEND\ncontent-length:1\n\n", "x", "no NUL follows"},
		{"SEND\na:b\n", "\x00", "before the empty line"},
		{"SEND\nsecret\n", "\n", "a header has no colon"},
		{"SEND\na:\\t\n", "\n", `header "a" has a backslash`},
		{"SEND\na\\:b\n", "\n", "has a backslash"},
	} {
		_, err := reader(io.MultiReader(strings.NewReader(c.start), &endless{text: c.repeated}), frame.V12).Read()
		require.ErrorAs(t, err, new(*frame.Error), "%q", c.start)
		require.ErrorContains(t, err, c.want)
	}
}

func TestAppend(t *testing.T) {
	f := build("MESSAGE", "\x00", "a:", "\\:\n\r.", "nul", "\x00", "content-length", "7")
	for v, want := range []string{"a\\c:\\:\\n\r.", "a\\c:\\\\\\c\\n\r.", `a\c:\\\c\n\r.`} {
		require.Equal(t, "MESSAGE\n"+want+"\ncontent-length:1\n\n\x00\x00\n", string(f.Append(nil, frame.Version(v))))
	}
	require.Equal(t, "CONNECTED\na:b:c\n\n\x00\n", string(build("CONNECTED", "", "a", "b:c").Append(nil, frame.V12)))
}

func randomText(r *rand.Rand, alphabet string) string {
	text := make([]byte, r.IntN(8))
	for i := range text {
		text[i] = alphabet[r.IntN(len(alphabet))]
	}
	return string(text)
}

const awkward = "ncr\\: \n\r\xff\x00"

func randomFrame(r *rand.Rand, alphabet string) *frame.Frame {
	f := build("SEND", randomText(r, awkward))
	for range r.IntN(4) {
		f.Add(randomText(r, alphabet), randomText(r, alphabet))
	}
	return f
}

func TestFramesSurviveAnySplitAndNoCut(t *testing.T) {
	carried := []string{"ncr\\\xff", "ncr\\: \n\xff", "ncr\\: \n\r\xff"} // by version
	for seed := range uint64(150) {
		r, v := rand.New(rand.NewPCG(seed, 0)), frame.Version(seed%3)
		first, second := randomFrame(r, carried[v]), randomFrame(r, carried[v])
		stream := second.Append(append(first.Append(nil, v), randomText(r, "\r\n")...), v)
		in := reader(iotest.OneByteReader(bytes.NewReader(stream)), v)
		for _, want := range []*frame.Frame{first, second} {
			got, err := in.Read()
			require.NoError(t, err, "seed %d", seed)
			requireSame(t, want, got, "seed %d", seed)
		}
		_, err := in.Read()
		require.Equal(t, io.EOF, err, "seed %d", seed)

		whole := first.Append(nil, v)
		_, err = reader(bytes.NewReader(whole[:1+r.IntN(len(whole)-2)]), v).Read()
		require.Equal(t, io.ErrUnexpectedEOF, err, "seed %d", seed)
	}
}

func TestNoHeaderForgesAnother(t *testing.T) {
	for seed := range uint64(300) {
		r, v := rand.New(rand.NewPCG(seed, 1)), frame.Version(seed%3)
		f := randomFrame(r, awkward)
		in := reader(bytes.NewReader(f.Append(nil, v)), v)
		got, err := in.Read()
		require.NoError(t, err, "seed %d", seed)
		require.LessOrEqual(t, len(got.Headers), len(f.Headers), "seed %d", seed)
		require.Equal(t, string(f.Body), string(got.Body), "seed %d", seed)
		_, err = in.Read()
		require.Equal(t, io.EOF, err, "seed %d", seed)
	}
}

func FuzzRead(f *testing.F) {
	f.Add([]byte("CONNECT\r\naccept-version:1.2\r\n\r\n\x00\nSEND\na\\c:\\n\ncontent-length:1\n\n\x00\x00"), byte(2))
	f.Add([]byte("SEND\ndestination: /queue/a\n\nbody\x00"), byte(0))
	f.Fuzz(func(t *testing.T, data []byte, version byte) {
		in := reader(bytes.NewReader(data[:min(len(data), frame.HeadBytesMax/4)]), frame.Version(version%3))
		for {
			got, err := in.Read()
			if err != nil {
				_, refused := errors.AsType[*frame.Error](err)
				require.True(t, refused || err == io.EOF || err == io.ErrUnexpectedEOF, "%v", err)
				return
			}
			got.Command = "MESSAGE"
			again, err := reader(bytes.NewReader(got.Append(nil, frame.V12)), frame.V12).Read()
			require.NoError(t, err)
			requireSame(t, got, again)
		}
	})
}
