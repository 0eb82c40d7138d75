package inject

import (
	"bytes"
	"runtime/debug"
	"testing"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
)

// peerPort is where the servers of an ensemble in memory listen for one another. No client needs it.
const peerPort = 2888

// Prepare readies a network for a test's servers. Inside a synctest bubble they may doze. With realPorts they get TCP
// ports, until the test ends.
func Prepare(t testing.TB, n *memnet.Network, realPorts bool) {
	t.Helper()
	goroutine, _, _ := bytes.Cut(debug.Stack(), []byte("\n"))
	switch inBubble := bytes.Contains(goroutine, []byte("synctest bubble")); {
	case inBubble && realPorts:
		t.Fatal("RealPorts cannot be used inside a synctest bubble: its time stands still while a goroutine waits for a socket")
	case inBubble:
		n.Doze()
	case realPorts:
		t.Cleanup(n.Expose(peerPort))
	}
}
