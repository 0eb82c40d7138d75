package interop

import (
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

var lastPort atomic.Int32

// freePorts returns ports that are free and stay so while their server starts or is down:
// none that the system gives to outgoing connections, none twice.
func freePorts(t testing.TB, n int) []int {
	t.Helper()
	const first, last = 12_000, 32_000
	lastPort.CompareAndSwap(0, first+int32(os.Getpid())%(last-first)) // other processes' are elsewhere
	ports := make([]int, 0, n)
	for range last {
		port := int(lastPort.Add(1)-first)%(last-first) + first
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err != nil {
			continue
		}
		require.NoError(t, l.Close())
		if ports = append(ports, port); len(ports) == n {
			return ports
		}
	}
	t.Fatal("no free ports")
	return nil
}
