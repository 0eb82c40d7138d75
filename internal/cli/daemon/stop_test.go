//go:build integration && unix

package daemon_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
)

// stopper is a writer that cancels a context after a number of lines. Each log line marks another phase of the start.
type stopper struct {
	testlog.Buffer
	after int
	stop  context.CancelFunc
}

func (s *stopper) Write(p []byte) (int, error) {
	n, err := s.Buffer.Write(p)
	if strings.Count(s.String(), "\n") >= s.after {
		s.stop()
	}
	return n, err
}

// stoppedAfter runs a command, cancels it after that many log lines or once it is ready, and returns its output.
func stoppedAfter(t *testing.T, lines int, args ...string) string {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	log, out := &stopper{after: lines, stop: cancel}, &stopper{after: 1, stop: cancel}
	if lines == 0 {
		cancel()
	}
	require.Zero(t, command.Run(ctx, args, out, log), "%v stopped after %d lines: %s", args, lines, log)
	require.ErrorIs(t, ctx.Err(), context.Canceled, "it has not stopped by itself")
	require.NotContains(t, log.String(), "vivarium: ")
	require.NotContains(t, log.String(), "level=ERROR")
	return out.String()
}

// A server that is stopped while it starts exits cleanly, and reports no configuration error.
func TestStoppedWhileItStarts(t *testing.T) {
	t.Parallel()
	t.Run("zk", func(t *testing.T) {
		for lines := range 2 {
			require.Empty(t, stoppedAfter(t, lines, "zk", "-new", "-config", writeEnsemble(t, 3)[0]))
		}
	})
	t.Run("zk alone", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "zoo.cfg")
		text := "dataDir=" + filepath.Dir(file) + "\nclientPort=0\nclientPortAddress=localhost\nadmin.serverPort=0\n"
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		for lines := range 4 {
			stoppedAfter(t, lines, "zk", "-config", file)
		}
	})
	t.Run("up", func(t *testing.T) {
		for lines, out := 0, ""; out == ""; lines++ {
			out = stoppedAfter(t, lines, "up", "-log-level", "info", "-brokers", "2", "-zk-port", "0", "-kafka-port", "0", "-mqtt", "0", "-amqp", "0", "-stomp", "0")
		}
	})
}

// A server outlives SIGHUP, and logs in the format and from the level that its flags name.
func TestHangUpAndLogFlags(t *testing.T) {
	t.Parallel()
	p := startProcess(t, "zk", "-config", writeEnsemble(t, 1)[0], "-log-format", "json", "-log-level", "debug")
	p.ready(t)
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGHUP))
	require.Zero(t, p.end(t, syscall.SIGTERM), "SIGHUP has ended the server")
	require.Contains(t, p.log.String(), `"level":"INFO","msg":"stopping"`)
	for line := range strings.Lines(p.log.String()) {
		require.True(t, json.Valid([]byte(line)), line)
	}

	p = startProcess(t, "zk", "-config", writeEnsemble(t, 1)[0], "-log-level", "error")
	p.ready(t)
	require.Zero(t, p.end(t, syscall.SIGTERM))
	require.Empty(t, p.log.String())
}
