package inject

import (
	"testing"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/stacks"
)

// peerPort is where the servers of an ensemble in memory listen for one another. No client needs it.
const peerPort = 2888

// Prepare sets up the in-memory network of a test's servers. Inside a synctest bubble, it enables the network's idle
// mode and has the bubble watched for hangs. With realPorts, it exposes the servers on TCP ports until the test ends.
func Prepare(t testing.TB, n *memnet.Network, realPorts bool) {
	t.Helper()
	bubble := stacks.Current().Bubble
	switch inBubble := bubble != ""; {
	case inBubble && realPorts:
		t.Fatal("RealPorts cannot be used inside a synctest bubble: its time stands still while a goroutine waits for a socket")
	case inBubble:
		n.EnableIdleMode()
		bubbles.watch(bubble, t.Name())
	case realPorts:
		t.Cleanup(n.Expose(peerPort))
	}
}
