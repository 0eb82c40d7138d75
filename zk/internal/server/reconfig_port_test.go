package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// An ensemble that serves clients only over TLS grows without a plaintext port.
func TestJoiningNeedsAClientPortOnlyWhereAllHaveOne(t *testing.T) {
	join := &jute.ReconfigRequest{Joining: new("server.2=b:2888:3888")}
	secure, err := ParseMembership("server.1=a:2888:3888")
	require.NoError(t, err)
	grown, err := secure.changed(join)
	require.NoError(t, err)
	require.Empty(t, grown.Servers[1].Client)

	open, err := ParseMembership("server.1=a:2888:3888;2181")
	require.NoError(t, err)
	_, err = open.changed(join)
	require.ErrorContains(t, err, "no client port")
}
