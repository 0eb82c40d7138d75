package harness

import (
	"net"
	"testing"

	"github.com/vivarium-go/vivarium/internal/testtools/testport"
)

// FreePorts returns ports that no other test gets, in this or another process, until the test ends.
func FreePorts(t testing.TB, n int) []int {
	t.Helper()
	return testport.Free(t, n)
}

// TCPNetwork is the operating system's.
type TCPNetwork struct {
	net.Dialer
	net.ListenConfig
}
