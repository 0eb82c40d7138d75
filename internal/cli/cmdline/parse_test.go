//go:build integration

package cmdline

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEmptyFileFlagWarns(t *testing.T) {
	for line, want := range map[string]string{
		"":                     "",
		"-command-config=file": "",
		"-command-config=":     "warning: -command-config names no file\n",
	} {
		set := NewFlags("test")
		set.String("command-config", "", "")
		var stderr strings.Builder
		require.NoError(t, Parse(set, strings.Fields(line), &stderr))
		require.Equal(t, want, stderr.String(), line)
	}
}
