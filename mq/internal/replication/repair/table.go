package repair

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// table holds the replicas that are damaged or being copied anew. Invariant: no replica is in both maps.
//
// A replica enters damaged by add. When its turn for a repair has come, grant also queues it in granted. Once its files
// are quarantined, which means moved out of the log's way, begin moves it to copying. drop ends the repair.
type table struct {
	wake chan struct{} // wakes Repairer.Run

	mu struct {
		sync.Mutex
		damaged map[logdir.Key]*damage
		copying map[logdir.Key]*newCopy
		granted []*damage // these have their turn, and wait for QuarantineGranted
	}
}

// damage is a replica whose damaged files are still in place. Its log is open, or cannot be opened.
type damage struct {
	topic string
	key   logdir.Key
	dir   *logdir.Dir
	cause error
	// noSpace says that the directory cannot hold a second copy.
	noSpace atomic.Bool

	// Owned by Repairer.Run.
	notBefore    time.Time      // of the next attempt to begin the repair
	claimedBytes int64          // the disk space that is set aside for its new copy, until notBefore
	sealed       bool           // the log was told to go on in a new segment, for lack of a replica to copy from
	progress     progress       // for how long the repair has stood still
	reread       rereadProgress // how far another attempt to read the log has got, after an I/O error
}

// newCopy is a replica that is copied anew, and has not been verified yet. Its damaged files are quarantined.
type newCopy struct {
	topic string
	key   logdir.Key
	dir   *logdir.Dir
	// oldHighWatermark is the high watermark that the damaged replica had.
	oldHighWatermark int64
	expectedBytes    int64   // of the damaged files, which is about what the copy will take
	patches          patches // batches from the damaged files, for the places where the leader cannot read its own log

	// Owned by Repairer.Run.
	notBefore time.Time // of the next step
	progress  progress
	// caughtUpEnd is where the log ended when it had caught up with the leader.
	caughtUpEnd int64
	// verifiedOffset is the offset below which the copy has been verified. Records after caughtUpEnd need no check,
	// so from there it jumps to the constant pastEnd, which means done.
	verifiedOffset int64
	old            oldFiles // the quarantined files
}

func (t *table) init() {
	t.wake = make(chan struct{}, 1)
	t.mu.damaged = map[logdir.Key]*damage{}
	t.mu.copying = map[logdir.Key]*newCopy{}
}

// of returns a replica's damage or its new copy. Both are nil if the replica is intact.
func (t *table) of(key logdir.Key) (*damage, *newCopy) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.damaged[key], t.mu.copying[key]
}

func (t *table) all() ([]*damage, []*newCopy) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.mu.damaged)), slices.Collect(maps.Values(t.mu.copying))
}

// add records damage. It returns false if the replica was already known to be damaged.
func (t *table) add(d *damage) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.damaged[d.key] != nil {
		return false
	}

	if t.mu.copying[d.key] != nil {
		d.notBefore = time.Now().Add(repairRetry) // the disk may damage every copy
	}
	delete(t.mu.copying, d.key)
	t.mu.damaged[d.key] = d
	wake.Up(t.wake)
	return true
}

// begin records that a replica's files are a copy that has yet to be verified.
func (t *table) begin(c *newCopy) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.mu.damaged, c.key)
	t.mu.copying[c.key] = c
	wake.Up(t.wake)
}

// drop removes a replica's entry if that is still the one that the caller knows: d or c, with nil for the other.
func (t *table) drop(key logdir.Key, d *damage, c *newCopy) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.damaged[key] == d && t.mu.copying[key] == c {
		delete(t.mu.damaged, key)
		delete(t.mu.copying, key)
	}
}

// forget removes the damage and the copies of a data directory.
func (t *table) forget(dir *logdir.Dir) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.mu.damaged, func(_ logdir.Key, d *damage) bool { return d.dir == dir })
	maps.DeleteFunc(t.mu.copying, func(_ logdir.Key, c *newCopy) bool { return c.dir == dir })
}

func (t *table) count() (damaged, copying int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.mu.damaged), len(t.mu.copying)
}

func (t *table) grant(d *damage) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.granted = append(t.mu.granted, d)
}

// takeGranted removes up to quarantineMax replicas from the queue, and reports whether more are left.
func (t *table) takeGranted() (granted []*damage, more bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := min(len(t.mu.granted), quarantineMax)
	granted = t.mu.granted[:n]
	t.mu.granted = t.mu.granted[n:]
	return granted, len(t.mu.granted) > 0
}
