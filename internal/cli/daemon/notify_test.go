//go:build integration && unix

package daemon_test

import (
	"context"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
)

// serviceManager listens as a service manager does, and sets $NOTIFY_SOCKET.
func serviceManager(t *testing.T, address string) *net.UnixConn {
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: address, Net: "unixgram"})
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	t.Setenv("NOTIFY_SOCKET", address)
	return l
}

// hearUntil reads notifications up to the first that begins with last.
func hearUntil(t *testing.T, l *net.UnixConn, last string) (told []string) {
	require.NoError(t, l.SetReadDeadline(time.Now().Add(time.Minute)))
	b := make([]byte, 4096)
	for len(told) == 0 || !strings.HasPrefix(told[len(told)-1], last) {
		n, err := l.Read(b)
		require.NoError(t, err, "told: %q", told)
		told = append(told, string(b[:n]))
	}
	return told
}

// The service manager gets READY, WATCHDOG and STOPPING, on a socket with a path and on an abstract one.
func TestNotify(t *testing.T) {
	file := filepath.Join(t.TempDir(), "zoo.cfg")
	text := "dataDir=" + filepath.Dir(file) + "\nclientPort=0\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n"
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	for _, args := range [][]string{{"zk", "-config", file}, {"up", "-servers", "1", "-brokers", "1", "-zk-port", "0", "-kafka-port", "0"}} {
		socket := filepath.Join(t.TempDir(), "notify")
		if args[0] == "zk" && runtime.GOOS == "linux" {
			socket = "@vivarium-test-" + filepath.Base(filepath.Dir(file)) + filepath.Base(t.TempDir()) + time.Now().Format("150405.000000")
		}
		l := serviceManager(t, socket)
		t.Setenv("WATCHDOG_USEC", "20000")
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		ended := make(chan int, 1)
		var out testlog.Buffer
		go func() { ended <- command.Run(ctx, args, &out, io.Discard) }()
		hearUntil(t, l, "READY=1")
		require.Regexp(t, `STATUS=.*serves .*127\.0\.0\.1:\d+`, strings.Join(hearUntil(t, l, "WATCHDOG=1"), "\n"))
		hearUntil(t, l, "WATCHDOG=1")
		stop()
		told := hearUntil(t, l, "STOPPING=1") // keep-alives may still be in the socket
		require.Equal(t, "STOPPING=1\nSTATUS=stopping", told[len(told)-1])
		require.Zero(t, <-ended)
		require.Equal(t, 1, strings.Count(out.String(), "\n"), &out)
	}
}
