//go:build unix

package daemon_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/command"
)

// stopper is an output that ends a context when it has so many lines: each line of a log
// stands for another phase of a start.
type stopper struct {
	lockedBuffer
	after int
	stop  context.CancelFunc
}

func (s *stopper) Write(p []byte) (int, error) {
	n, err := s.lockedBuffer.Write(p)
	if strings.Count(s.String(), "\n") >= s.after {
		s.stop()
	}
	return n, err
}

// stoppedAfter runs a command that is told to stop when its log has so many lines, or when
// it is ready, and returns what it has printed.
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

// Who stops a server while it starts gets a clean stop, and no complaint about the
// configuration.
func TestStoppedWhileItStarts(t *testing.T) {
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
			out = stoppedAfter(t, lines, "up", "-brokers", "2", "-zk-port", "0", "-kafka-port", "0")
		}
	})
}
