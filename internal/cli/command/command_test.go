//go:build integration

package command

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/secret"
)

func TestWrongUse(t *testing.T) {
	for _, args := range [][]string{{"down"}, {"help", "down"}, {"completion", "fish"}, {"up", "-log-level", "loud"}, {"up", "-log-format", "xml"}, {"up", "-servers", "0"}, {"up", "-brokers", "x"}, {"up", "-zk-port", "70000"}, {"up", "extra"}, {"up", "-nope"}, {"zk"}, {"zk", "-config", "x", "y"}, {"status", "-server", "nowhere"}} {
		var out, errs bytes.Buffer
		require.Equal(t, 2, Run(t.Context(), args, &out, &errs), args)
		require.Equal(t, 1, strings.Count(errs.String(), "\n"), errs.String())
	}
}

// An interrupted status or elect says so, and does not claim that the server is down.
func TestInterrupted(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for _, verb := range []string{"status", "elect"} {
		var out, errs bytes.Buffer
		args := []string{verb}
		if verb == "elect" {
			args = append(args, "-all")
		}
		require.Equal(t, 1, Run(ctx, args, &out, &errs))
		require.Equal(t, "vivarium: interrupted\n", errs.String())
		require.NotContains(t, out.String(), "not running")
	}
}

func TestEveryCommandThatConnectsTakesASecret(t *testing.T) {
	for _, section := range sections() {
		for _, c := range section.commands {
			if help := c.describe(t.Context()); strings.Contains(help, "-bootstrap-server") {
				require.Contains(t, help, "-secret-file", c.name)
			}
		}
	}
}

func TestMisplacedSecretsAreRefusedAndNotPrinted(t *testing.T) {
	for _, args := range [][]string{
		{"status", "-secret-file", secret.New(), secret.New()}, // as from $(cat FILE)
		{"topics", "--command-config", secret.New()},
		{"topics", "--secret-file", ""},
		{"copy", "--to-secret-file="},
	} {
		var out bytes.Buffer
		require.NotZero(t, Run(t.Context(), args, &out, &out))
		require.Regexp(t, "save that in a file|secret-file needs a value", out.String())
		require.False(t, secret.AppearsIn(out.String()))
	}
}
