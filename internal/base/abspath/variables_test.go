package abspath

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHasVariable(t *testing.T) {
	for _, path := range []string{"$HOME/data", "/a/${DIR}", "/a/bus-$(POD)", `%APPDATA%\bus`, "~", "/app/~/data", "~ann/data"} {
		require.True(t, hasVariable(path), path)
	}
	for _, path := range []string{"", "/a/100%", "/caf%C3%A9", "/a%20b%20c", `\\host\c$\data`, "/RUNNER~1/a", "/a/$5"} {
		require.False(t, hasVariable(path), path)
	}
}
