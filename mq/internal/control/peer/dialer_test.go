//go:build integration

package peer

import (
	"net"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPortRefused(t *testing.T) {
	require.True(t, PortRefused(&net.OpError{Err: syscall.ECONNREFUSED}))
	require.False(t, PortRefused(handshakeError{syscall.ECONNREFUSED}), "it was the token's issuer that refused")
	require.False(t, PortRefused(syscall.ECONNRESET))
}
