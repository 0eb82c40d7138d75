package main

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/zktest"
)

func TestFollowsTheValue(t *testing.T) {
	if os.Getenv("RUN_MAIN") != "" {
		main()
	}
	e := zktest.Start(t, zktest.RealPorts())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, os.Args[0])
	cmd.Env = append(os.Environ(), "RUN_MAIN=1", "ZK=zk://"+e.Addrs()[0])
	output, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // cancel has killed it

	lines := bufio.NewScanner(output)
	await := func(text string) {
		for !strings.HasSuffix(lines.Text(), text) {
			require.True(t, lines.Scan(), "the program has not logged %q", text)
		}
	}
	await("the color is green")
	e.Put("/config/color", "blue")
	await("the color is blue")
}
