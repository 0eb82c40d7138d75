package snapshot

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// Whoever gives a snapshot up leaves none pinned, whether the loop takes it
// before, after, or at the same time.
func TestSnapshotGivenUp(t *testing.T) {
	tr := tree.New(tree.Config{})
	pin := func() *Handle { return Take(tr, nil, nil) }
	before := NewOffer()
	before.Cancel()
	before.Fulfil(pin)
	require.Empty(t, before.Taken, "nobody would let go of it")

	after := NewOffer()
	after.Fulfil(pin)
	h := <-after.Taken
	after.Taken <- h
	after.Cancel()
	require.Panics(t, func() { _, _, _ = h.Append(nil, 1) }, "it is closed")

	for range 100 {
		o := NewOffer()
		var wg sync.WaitGroup
		wg.Go(func() { o.Fulfil(pin) })
		wg.Go(o.Cancel)
		wg.Wait()
		require.Empty(t, o.Taken)
	}
}
