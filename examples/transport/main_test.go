//go:build unix

package main

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/networktest"
)

func TestConformance(t *testing.T) {
	dir, err := os.MkdirTemp("", "sockets") // t.TempDir can be too long for a socket's path
	require.NoError(t, err)
	defer os.RemoveAll(dir)
	networktest.Test(t, &unixNetwork{dir: dir}, "127.0.0.1")
}

func TestRun(t *testing.T) {
	var out strings.Builder
	require.NoError(t, run(t.Context(), &out))
	require.Equal(t, "brokers: [1 2 3]\nreplicated at offset 0\n", out.String())
}
