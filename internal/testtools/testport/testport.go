// Package testport gives tests ports of 127.0.0.1 for servers whose addresses must be known before they start.
package testport

import (
	"fmt"
	"net"
	"os"
	"sync"
	"testing"
)

// Ports are taken from below the range that the system gives to outgoing connections, in blocks of one process each.
const firstPort, portBlock, portBlocks = 12_000, 500, 40

// ports is this process's block. Listening on its first port claims it against other processes until this one ends.
var ports struct {
	sync.Mutex
	claim net.Listener
	base  int
	last  int             // the offset that was tried last
	taken [portBlock]bool // by a test that still runs
}

// Free returns ports that are free and stay so until the test ends, also while their server starts or is down:
// no other test gets them, in this or another process.
func Free(t testing.TB, n int) []int {
	t.Helper()
	ports.Lock()
	defer ports.Unlock()
	for i := 0; ports.claim == nil; i++ {
		if i == portBlocks {
			t.Fatal("no free block of ports")
		}
		ports.base = firstPort + (os.Getpid()+i)%portBlocks*portBlock
		ports.claim, _ = listen(ports.base) // nil if another process has the block
	}

	free := make([]int, 0, n)
	for tried := 0; len(free) < n; tried++ {
		if tried == portBlock {
			t.Fatal("no free ports")
		}
		offset := (ports.last + 1) % portBlock
		ports.last = offset
		if ports.taken[offset] {
			continue
		}

		l, err := listen(ports.base + offset)
		if err != nil {
			continue
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}

		ports.taken[offset] = true
		t.Cleanup(func() {
			ports.Lock()
			defer ports.Unlock()
			ports.taken[offset] = false
		})
		free = append(free, ports.base+offset)
	}
	return free
}

func listen(port int) (net.Listener, error) {
	return net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
}
