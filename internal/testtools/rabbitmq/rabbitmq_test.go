//go:build unix

package rabbitmq

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestInstall replaces micromamba with scripts. A failed installation is retried, and a successful one is not repeated.
func TestInstall(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"PATH", "HOME", "XDG_CACHE_HOME"} {
		t.Setenv(name, dir)
	}
	installWith := func(script string) error {
		require.NoError(t, os.WriteFile(filepath.Join(dir, "micromamba"), []byte("#!/bin/sh\n"+script), 0o700))
		_, err := Install(t.Context())
		return err
	}
	_, err := Install(t.Context())
	require.ErrorIs(t, err, ErrUnavailable)
	require.ErrorContains(t, installWith("echo no channel; exit 1"), "no channel")
	require.NotErrorIs(t, installWith("exit 1"), ErrUnavailable, "a test would be skipped")
	require.NoError(t, installWith(`/bin/mkdir -p "$5"`))
	require.NoError(t, installWith("exit 1"))
}

func TestEveryListenerIsOnLoopback(t *testing.T) {
	node := Node{Dir: t.TempDir(), Port: 1, STOMPPort: 2, DistributionPort: 3, MapperPort: 4, Seed: &Node{DistributionPort: 5}}
	command, err := Installation("x").Server(node)
	require.NoError(t, err)
	require.Regexp(t, `-start_epmd false -kernel inet_dist_use_interface \{127,0,0,1}`, command)
	require.Regexp(t, `-start_epmd false -kernel inet_dist_use_interface \{127,0,0,1}`, Installation("x").Eval(node, "ok."))
	require.Subset(t, Installation("x").Mapper(4), []string{"-address", "127.0.0.1"})
	config, err := os.ReadFile(filepath.Join(node.Dir, "rabbitmq.conf"))
	require.NoError(t, err)
	require.Regexp(t, `(?s)\nlisteners.tcp.1 = 127.0.0.1:1\nstomp.listeners.tcp.1 = 127.0.0.1:2\n.*rabbit5@localhost`, string(config))
}
