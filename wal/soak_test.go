package wal

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

var soakImages = flag.Int("soak", 0, "wal: how many random crash images TestSoak checks; 0: it is skipped")

// crashRun runs random operations on a log until a random fault, crashes, checks the possible outcomes, and continues
// with the recovered log.
type crashRun struct {
	images int // first images checked; each is written on and crashes five times more
	faults map[string]int
	events map[string]int
}

func newCrashRun() *crashRun {
	return &crashRun{faults: map[string]int{}, events: map[string]int{}}
}

// rareEvents are those that a run must have reached.
var rareEvents = []string{
	"rolls", "recycled", "replaced", "torn tails", "resets", "truncations at the end", "indexes loaded", "indexes saved",
}

// fault is what goes wrong between an Open and the next crash, from the left-th change of the disk on.
type fault struct {
	name string
	left int
	err  func(op vfs.Op) error // nil: this one works
	once bool
	hit  bool
}

func (f *fault) hook(op vfs.Op) error {
	if !op.Changes() {
		return nil
	}
	f.left--
	if f.left > 0 || (f.once && f.hit) {
		return nil
	}
	err := f.err(op)
	f.hit = f.hit || err != nil
	return err
}

func drawFault(rng *rand.Rand) *fault {
	f := &fault{left: 1 + rng.IntN(150)}
	power := func(vfs.Op) error { return errInjected }
	switch rng.IntN(8) {
	case 0:
		f.name, f.err, f.once = "failed operation", power, true
	case 1:
		f.name, f.once = "failed sync that loses writes", true
		f.err = func(op vfs.Op) error {
			if op.Kind != vfs.OpSync {
				return nil
			}
			return fmt.Errorf("%w: %w", errInjected, unsynced.ErrUnwritten)
		}
	case 2:
		f.name = "full disk"
		f.err = func(op vfs.Op) error {
			full := fmt.Errorf("%w: %w", errInjected, syscall.ENOSPC)
			switch op.Kind {
			case vfs.OpWrite:
				return &vfs.ShortWriteError{N: op.Len / 3, Err: full}
			case vfs.OpCreate, vfs.OpMkdir:
				return full
			}
			return nil
		}
	default:
		f.name, f.err = "loss of power", power
	}
	return f
}

// seed runs ten lives, each of which ends in as many images.
func (c *crashRun) seed(seed uint64, images int) error {
	rng := rand.New(rand.NewPCG(seed, 99))
	draw := func(d *vfs.Mem) *vfs.Mem { return d.CrashClone(rng) }
	mem := vfs.NewMemNames(vfs.NameSync(seed % 3))
	before, base := outcome{}, 0
	for life := range 10 {
		f := drawFault(rng)
		m := newModel(vfs.Inject(mem, f.hook))
		m.cfg.SegmentBytes = 1<<10 + int64(rng.IntN(3))*700
		if life == 9 {
			m.cfg.SegmentBytes = segmentBytesMin
		}
		if rng.IntN(3) == 0 {
			m.cfg.PreallocateBytes = -1
		}
		m.legal, m.life = []outcome{before}, base
		err := m.randomly(rng)
		base = m.life
		c.count(m, f)
		if err != nil && !errors.Is(err, errInjected) {
			return fmt.Errorf("life %d: %w", life, err)
		}
		for range images {
			c.images++
			if err := m.check(mem.CrashClone(rng), draw); err != nil {
				return fmt.Errorf("life %d, %s: %w", life, f.name, err)
			}
		}
		mem = mem.CrashClone(rng)
		l, got, err := recovered(m.cfg, mem)
		if err != nil {
			return fmt.Errorf("life %d, %s: %w", life, f.name, err)
		}
		if l.Stats().TornBytes > 0 {
			c.events["torn tails"]++
		}
		before = outcome{recs: got, durable: len(got), next: l.Next()}
		abandon(l)
	}
	return nil
}

func (c *crashRun) count(m *model, f *fault) {
	if f.hit || !f.once {
		c.faults[f.name]++
	}
	if m.l == nil {
		return
	}
	s := m.l.Stats()
	c.events["rolls"] += int(s.Rolls)
	c.events["recycled"] += int(s.Recycled)
	c.events["replaced"] += int(s.Replaced)
	c.events["indexes loaded"] += int(s.IndexesLoaded)
	c.events["indexes saved"] += int(s.IndexesSaved)
	c.events["resets"] += m.resets
	c.events["truncations at the end"] += m.cuts
	m.l.Close()
}

// missed returns the events that were never reached.
func (c *crashRun) missed() []string {
	return slices.DeleteFunc(slices.Clone(rareEvents), func(e string) bool { return c.events[e] > 0 })
}

func counts(m map[string]int) string {
	var parts []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		parts = append(parts, fmt.Sprintf("%d %s", m[k], k))
	}
	return strings.Join(parts, ", ")
}

// TestRandomCrashes is the short form of TestSoak: P1, P3, W1, W4, E5, E6 in random orders.
func TestRandomCrashes(t *testing.T) {
	smallIndexes(t)
	noWait(t)
	seeds := sim.Seeds(t, "0-59", "0-29")
	c := newCrashRun()
	for _, seed := range seeds {
		require.NoError(t, c.seed(seed, 1), "go test ./wal -run TestRandomCrashes -seeds 0-%d", seed)
	}
	t.Logf("%d seeds, %d images; %s; %s", len(seeds), c.images, counts(c.faults), counts(c.events))
	require.Empty(t, c.missed(), "events that matter were never reached")
}

// TestSoak checks as many random crash images as it is told to, from the first of -seeds on, and says what it has met:
//
//	go test ./wal -run 'TestSoak$' -timeout 0 -v -soak 1000000
func TestSoak(t *testing.T) {
	if *soakImages == 0 {
		t.Skip("needs -soak")
	}
	smallIndexes(t)
	noWait(t)
	c := newCrashRun()
	var failed []uint64
	first := sim.Seeds(t, "1000", "1000")[0]
	start, seed := time.Now(), first
	for said := 0; c.images < *soakImages; seed++ {
		if err := c.seed(seed, 10); err != nil {
			t.Errorf("seed %d: go test ./wal -run 'TestSoak$' -v -soak 100 -seeds %d: %v", seed, seed, err)
			failed = append(failed, seed)
		}
		if c.images/50_000 > said {
			said = c.images / 50_000
			t.Logf("%s: %d images, %d failures", time.Since(start).Round(time.Second), c.images, len(failed))
		}
	}
	failures := "none"
	if len(failed) > 0 {
		failures = fmt.Sprintf("%d: seeds %v", len(failed), failed[:min(len(failed), 10)])
	}
	t.Logf("seeds %d to %d in %s: %d images; %s; %s; failures: %s", first, seed-1, time.Since(start).Round(time.Second), c.images,
		counts(c.faults), counts(c.events), failures)
	require.Empty(t, c.missed(), "events that matter were never reached")
}
