//go:build integration

package server_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// Three or five servers that know where they are begin an ensemble, some of them with the data
// of one that was alone or with an import, while they are cut off from one another, lose power
// and, a minority at a time, their disks. Those that come back may be told that the ensemble is
// new. No acknowledged write is lost, nobody is served from an empty tree, and in the end all
// serve the same.
func TestBeginningsInChaos(t *testing.T) {
	for _, seed := range sim.Seeds(t, "1-8", "1-3") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			cryptotest.SetGlobalRandom(t, seed)
			synctest.Test(t, func(t *testing.T) { newBeginning(t, seed).run() })
			if t.Failed() {
				t.Logf("again: go test -tags integration ./zk/internal/server -run TestBeginningsInChaos -seeds %d", seed)
			}
		})
	}
}

// chaosLasts is more than the time that an ensemble is in chaos, and the longest that a session may
// be silent.
const chaosLasts = 40 * time.Second

// beginning is one ensemble. What befalls it is drawn from the seed and the step alone.
type beginning struct {
	*house
	seed    uint64
	size    int64
	power   map[int64]*atomic.Bool // off once it is set
	begun   bool                   // all have served at once
	spare   int64                  // how many may lose their disks before all serve at once again
	written []string               // acknowledged
	faults  map[string]int
}

func newBeginning(t *testing.T, seed uint64) *beginning {
	b := &beginning{house: newHouse(t, false), seed: seed, power: make(map[int64]*atomic.Bool), faults: make(map[string]int)}
	b.size = 3 + 2*b.draw(0).Int64N(2)
	edit := b.edit
	b.edit = func(c *servercfg.Config) {
		edit(c)
		off := new(atomic.Bool)
		b.power[c.ID] = off
		c.FS = vfs.Inject(c.FS, func(vfs.Op) error {
			if off.Load() {
				return errors.New("no power")
			}
			return nil
		})
	}
	return b
}

func (b *beginning) draw(step uint64) *rand.Rand { return rand.New(rand.NewPCG(b.seed, step)) }

func (b *beginning) all() (ids []int64) {
	for id := range b.size {
		ids = append(ids, id+1)
	}
	return ids
}

// before gives some servers what the others are to take over, or nobody.
func (b *beginning) before(r *rand.Rand) {
	switch r.IntN(3) {
	case 0:
		b.start(1, true, specs(1)...)
		b.ready(1)
		c := b.connect(1)
		for i := range 5 {
			b.create(b.t.Context(), c, fmt.Sprintf("/alone-%d", i))
		}
		require.NoError(b.t, c.Close())
		b.stop(1)
	case 1:
		b.written = []string{"/app"}
		for id := range 1 + r.Int64N(b.size) {
			b.disks[id+1] = vfs.NewMem()
			_, err := datadir.Import(servercfg.Config{ID: id + 1, Servers: specs(id + 1), Peers: b.memory, FS: b.disks[id+1], DataDir: "data"}, apacheFixture, "")
			require.NoError(b.t, err)
		}
	}
}

func (b *beginning) run() {
	b.before(b.draw(0))
	ctx, cancel := context.WithCancel(b.t.Context())
	var writer sync.WaitGroup
	defer writer.Wait()
	defer cancel()
	writer.Go(func() { b.writeUntil(ctx) })
	for step := range uint64(60) {
		r := b.draw(step + 1)
		time.Sleep(time.Duration(r.Int64N(int64(time.Millisecond << r.IntN(10)))))
		b.fault(r)
	}
	b.memory.Heal()
	for _, id := range b.all() {
		if !b.runs(id) {
			b.start(id, false, specs(b.all()...)...)
		}
	}
	b.ready(b.all()...)
	time.Sleep(5 * time.Second)
	cancel()
	writer.Wait()
	b.t.Logf("%d servers, %d writes, faults %v", b.size, len(b.written), b.faults)
	require.NotEmpty(b.t, b.written)
	for _, id := range b.all() {
		c := b.connect(id)
		require.NoError(b.t, c.Sync(b.t.Context(), "/"))
		names, _, err := c.Children(b.t.Context(), "/")
		require.NoError(b.t, err)
		for _, path := range b.written {
			require.True(b.t, slices.Contains(names, path[1:]), "server %d lacks %s", id, path)
		}
		require.NoError(b.t, c.Close())
	}
}

func (b *beginning) runs(id int64) bool {
	s := b.servers[id]
	return s != nil && s.Err() == nil
}

func (b *beginning) serves(id int64) bool { return b.runs(id) && b.servers[id].Health() == nil }

// fault does one thing to the servers, or none.
func (b *beginning) fault(r *rand.Rand) {
	id, step, what, told := 1+r.Int64N(b.size), r.Int64N(b.size-1), r.IntN(8), r.IntN(2) == 0
	host, other := fmt.Sprintf("zk-%d", id), fmt.Sprintf("zk-%d", 1+(id+step)%b.size)
	if !slices.ContainsFunc(b.all(), func(id int64) bool { return !b.serves(id) }) {
		b.begun, b.spare = true, b.size/2
	}
	if !b.runs(id) {
		b.faults["start"]++
		b.start(id, told && b.begun, specs(b.all()...)...) // before that it would be true
		return
	}
	switch what {
	case 0, 1:
		b.faults["power"]++
		b.crash(id, r)
	case 2:
		if b.spare > 0 {
			b.faults["disk"]++
			b.spare--
			b.crash(id, r)
			b.disks[id] = vfs.NewMem()
		}
	case 3:
		b.faults["cut"]++
		b.memory.Partition(host, other)
	case 4:
		b.faults["half cut"]++
		b.memory.PartitionOneWay(host, other)
	case 5:
		b.faults["reset"]++
		b.memory.Reset(host, other)
	default:
		b.memory.Heal()
	}
}

func (b *beginning) crash(id int64, r *rand.Rand) {
	b.power[id].Store(true)
	_ = b.servers[id].Close() // it cannot write any more
	b.disks[id] = b.disks[id].CrashClone(r)
}

func (b *beginning) create(ctx context.Context, c *zk.Client, path string) {
	if _, err := c.Create(ctx, path, nil, zk.Persistent); err == nil {
		b.written = append(b.written, path)
	}
}

func (b *beginning) writeUntil(ctx context.Context) {
	var addresses []string
	for _, id := range b.all() {
		addresses = append(addresses, fmt.Sprintf("zk-%d:2181", id))
	}
	for n := 0; ctx.Err() == nil; {
		c, err := zk.Connect(ctx, zk.ClientConfig{Servers: addresses, Network: b.memory, SessionTimeout: chaosLasts})
		if err != nil {
			continue
		}
		if len(b.written) > 0 { // whoever serves has it
			if _, err := c.Exists(ctx, b.written[0]); errors.Is(err, zk.ErrNoNode) {
				b.t.Errorf("a client is served without %s", b.written[0])
			}
		}
		for ; ctx.Err() == nil && c.Err() == nil; n++ {
			b.create(ctx, c, fmt.Sprintf("/%d", n))
			time.Sleep(10 * time.Millisecond)
		}
		if ctx.Err() == nil {
			b.t.Errorf("a session has ended that had %v: %v", chaosLasts, c.Err())
		}
		_ = c.Close() // that has ended, or its server has just been lost
	}
}
