package broker

import (
	"math/rand/v2"
	"sync"
)

// random is the source of the broker's random choices, such as ids. It is not for secrets.
type random struct {
	mu  sync.Mutex
	rng *rand.Rand
}

// newRandom takes a seed, or 0 for a random one.
func newRandom(seed uint64, broker int32) *random {
	if seed == 0 {
		seed = rand.Uint64() //nolint:gosec // no secrets
	}
	return &random{rng: rand.New(rand.NewPCG(seed, uint64(broker)))} //nolint:gosec // likewise
}

// source returns a new source, for use by one goroutine or under one mutex.
func (r *random) source() *rand.Rand {
	r.mu.Lock()
	defer r.mu.Unlock()
	return rand.New(rand.NewPCG(r.rng.Uint64(), r.rng.Uint64())) //nolint:gosec // likewise
}
