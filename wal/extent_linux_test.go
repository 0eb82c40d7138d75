package wal

import (
	"bytes"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

// longLog has records 1 to 5 of 150 KB on the disk, two in a segment.
func longLog(t *testing.T) *Log {
	l, err := Open(t.TempDir(), Config{SegmentBytes: 400_000})
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	for _, r := range recs(0, 50_000, seq(1, 5)...) {
		require.NoError(t, l.Append(r))
	}
	return l
}

// TestExtentOutlivesItsSegment removes and overwrites records while a socket still refers to their pages.
func TestExtentOutlivesItsSegment(t *testing.T) {
	for name, remove := range map[string]func(*Log) error{
		"before": func(l *Log) error { return l.TruncateBefore(3) },
		"after":  func(l *Log) error { return l.TruncateAfter(1) },
		"reset":  func(l *Log) error { return l.Reset(1) },
	} {
		t.Run(name, func(t *testing.T) {
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			defer listener.Close()
			near, err := net.Dial("tcp", listener.Addr().String())
			require.NoError(t, err)
			require.NoError(t, near.(*net.TCPConn).SetWriteBuffer(1<<20))
			far, err := listener.Accept()
			require.NoError(t, err)
			defer far.Close()

			l := longLog(t)
			head, rest, _, err := l.NewReader(2).AppendHead(nil, RecordBytesMax)
			require.NoError(t, err)
			require.Len(t, head, headBytes)
			var copied bytes.Buffer
			for _, w := range []io.Writer{near, &copied} {
				n, err := rest.WriteTo(w)
				require.NoError(t, err)
				require.EqualValues(t, rest.Len(), n)
			}
			require.NoError(t, remove(l))
			require.NoError(t, l.Append(recs(1, 50_000, seq(6, 10)...)...))
			_, err = rest.WriteTo(near)
			require.ErrorIs(t, err, ErrGone)
			require.NoError(t, near.Close())
			sent, err := io.ReadAll(far)
			require.NoError(t, err)
			require.True(t, bytes.Equal(payloadOf(2, 0, 50_000), append(head, sent...)))
			require.True(t, bytes.Equal(sent, copied.Bytes()))
		})
	}
}

// TestAppendHeadTrustsRecentAppendsOnly damages a record right after it was appended.
func TestAppendHeadTrustsRecentAppendsOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := longLog(t)
		f, err := os.OpenFile(filepath.Join(l.dir, l.Segments()[0].File), os.O_RDWR, 0)
		require.NoError(t, err)
		defer f.Close()
		_, err = f.WriteAt([]byte("damage"), 250_000)
		require.NoError(t, err)
		_, _, _, err = l.NewReader(2).AppendHead(nil, RecordBytesMax)
		require.NoError(t, err)
		_, _, err = l.NewReader(2).AppendNext(nil, RecordBytesMax)
		require.ErrorIs(t, err, ErrCorrupt)
		testwait.Sleep(recentMillis * time.Millisecond)
		_, _, _, err = l.NewReader(2).AppendHead(nil, RecordBytesMax)
		require.ErrorIs(t, err, ErrCorrupt)
		_, _, _, err = l.NewReader(4).AppendHead(nil, RecordBytesMax)
		require.NoError(t, err)
	})
}

// TestTruncateSegmentSentByKernel leaves truncated records in their file. They do not come back.
func TestTruncateSegmentSentByKernel(t *testing.T) {
	l := longLog(t)
	_, rest, _, err := l.NewReader(2).AppendHead(nil, RecordBytesMax)
	require.NoError(t, err)
	_, err = rest.WriteTo(io.Discard)
	require.NoError(t, err)
	require.NoError(t, l.TruncateAfter(1))
	killed := filepath.Join(t.TempDir(), "log")
	require.NoError(t, os.CopyFS(killed, os.DirFS(l.dir)))
	require.NoError(t, os.Chmod(killed, 0o700))
	require.NoError(t, l.Close())
	for _, dir := range []string{l.dir, killed} {
		again, err := Open(dir, Config{})
		require.NoError(t, err)
		require.Equal(t, []uint64{1}, keysOf(contents(t, again)))
		require.NoError(t, again.Close())
	}
}
