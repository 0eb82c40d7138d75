package networktest_test

import (
	"net"
	"testing"

	"github.com/vivarium-go/vivarium/zk/networktest"
)

// A test of a transport is one call. The folder examples/transport tests one on Unix sockets.
func ExampleTest() {
	_ = func(t *testing.T) { // func TestMyNetwork
		tcp := &struct {
			net.Dialer
			net.ListenConfig
		}{}
		networktest.Test(t, tcp, "127.0.0.1")
	}
	// Output:
}
