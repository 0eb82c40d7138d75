package space

import (
	"errors"
	"math"
	"path/filepath"
	"strings"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/storage/reserve"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A server on a full disk must still log deletions and write a snapshot, or it could never free space. So each of its
// directories has a reserve: a file that holds space, and shrinks when another write finds the disk full. A reserve's
// target size is a fixed base, plus the size of a snapshot in the data directory. The server's budget is how many more
// bytes it can store while keeping half of the base.

const (
	baseMin, baseMax = 2 << 20, 16 << 20 // bounds of the base, which is a tenth of the volume
	// Unlimited is the budget of a disk whose free space is not known and that has not been found full.
	Unlimited = math.MaxInt64 / 4
	// Only 1/freeShare of a volume's free space counts for a budget, since other servers and brokers use it too.
	freeShare = 4
)

// Keeper holds the reserves of one server. Its methods are safe for concurrent use.
type Keeper struct {
	disk            vfs.FS
	guarded         vfs.FS         // wraps disk: a write that finds the disk full shrinks a reserve
	dirs            []*reservedDir // the data directory, and the log's if that is another
	snapshotBytes   func() int64
	reserveShort    atomic.Bool                     // a reserve is below its target size
	budgetExhausted atomic.Bool                     // the last Refill found almost no budget left
	compacting      atomic.Pointer[compactionSpace] // nil unless Compact runs
}

// compactionSpace is the space that a compaction's snapshot takes until the older files are removed.
type compactionSpace struct{ bytes, budgetBefore int64 }

type reservedDir struct {
	*reserve.Reserve
	path           string
	base           int64
	holdsSnapshots bool
	// freeOverstated says that the volume has refused the reserve space that it reports as free, as under a quota.
	freeOverstated atomic.Bool
}

// Open opens the reserves that the directories have, and changes nothing there. logDir may be empty. snapshot returns
// about how large a snapshot would be; any goroutine may call it.
func Open(disk vfs.FS, dataDir, logDir string, snapshot func() int64) *Keeper {
	k := &Keeper{disk: disk, guarded: disk, snapshotBytes: snapshot}
	paths := []string{filepath.Clean(dataDir)}
	if logDir != "" && filepath.Clean(logDir) != paths[0] {
		paths = append(paths, filepath.Clean(logDir))
	}

	for i, path := range paths {
		r := reserve.Open(disk, filepath.Join(path, reserve.FileName), func(error) { k.reserveShort.Store(true) })
		k.dirs = append(k.dirs, &reservedDir{Reserve: r, path: path, holdsSnapshots: i == 0})
		// mustLeave returns how much of this reserve a write to the named file may not use: only the directory's own
		// files draw on it.
		mustLeave := func(name string, _ int) int64 {
			if containingDir(paths, name) != i {
				return reserve.All
			}
			return 0
		}
		k.guarded = r.Guard(k.guarded, mustLeave)
	}
	return k
}

// containingDir returns the index of the longest of paths that name lies in, or 0.
func containingDir(paths []string, name string) (index int) {
	name = filepath.FromSlash(name)
	longest := 0
	for i, path := range paths {
		if strings.HasPrefix(name, path+string(filepath.Separator)) && len(path) > longest {
			index, longest = i, len(path)
		}
	}
	return index
}

// FS returns the file system for the server's files, which draws on the reserves.
func (k *Keeper) FS() vfs.FS { return k.guarded }

// Begin sizes and fills the reserves. The server calls it once, when it has found the directories to be its own, and
// before any method but FS and Close.
func (k *Keeper) Begin() {
	for _, d := range k.dirs {
		d.base = baseMax / 2 // for a volume of unknown size
		if total, _, err := vfs.Space(k.disk, d.path); err == nil {
			d.base = min(max(total/10, baseMin), baseMax)
		}
		// Only grow: the log is not replayed yet, so the target may be too low.
		err := d.Grow(k.target(d))
		if reserve.NoSpace(err) {
			k.reserveShort.Store(true)
		}
	}
}

// Close closes the reserves' files.
func (k *Keeper) Close() (err error) {
	for _, d := range k.dirs {
		err = errors.Join(err, d.Close())
	}
	return err
}

// LogReserveBytes returns the size of the reserve for the log.
func (k *Keeper) LogReserveBytes() int64 { return k.dirs[len(k.dirs)-1].base }

// ReserveShort reports whether a reserve lacks space that Refill should try to get. It does not wait for the disk.
func (k *Keeper) ReserveShort() bool { return k.reserveShort.Load() }

func (k *Keeper) target(d *reservedDir) int64 {
	if d.holdsSnapshots {
		return d.base + k.snapshotBytes()
	}
	return d.base
}

// Refill brings the reserves to their targets, as far as there is space. It reports whether a disk is nearly full.
func (k *Keeper) Refill() (nearlyFull bool) {
	k.reserveShort.Store(false)
	for _, d := range k.dirs {
		refused := d.resize(k.target(d))
		if refused {
			k.reserveShort.Store(true)
		}
		_, free, err := vfs.Space(k.disk, d.path)
		d.freeOverstated.Store(refused && free >= d.base)
		nearlyFull = nearlyFull || (err == nil && free < d.base)
	}
	k.budgetExhausted.Store(k.ReserveShort() && k.Budget() < reserve.Step)
	return nearlyFull || k.ReserveShort()
}

// resize brings the reserve close to target, and reports whether the disk was too full for that. It tolerates a small
// difference, so that the file does not change with every write to the tree.
func (d *reservedDir) resize(target int64) (refused bool) {
	if d.Size() > target+d.base/8 {
		d.Shrink(target)
		return false
	}
	if d.Size() >= target-d.base/16 {
		return false
	}
	return reserve.NoSpace(d.Grow(target)) // the server's own writes report other errors
}

// Exhausted reports whether the last Refill found almost no budget left. It does not wait for the disk.
func (k *Keeper) Exhausted() bool { return k.budgetExhausted.Load() }

// Budget returns how many more bytes the server can take for its clients. It is negative when it has taken more.
func (k *Keeper) Budget() int64 {
	budget := int64(Unlimited)
	compacting := k.compacting.Load()
	for _, d := range k.dirs {
		_, free, err := vfs.Space(k.disk, d.path)
		if err != nil && !k.ReserveShort() {
			continue // the free space is unknown, and no write has found the disk full
		}
		if d.freeOverstated.Load() {
			free = 0
		}
		mustKeep := k.target(d) - d.base/2 // half of the base, and in the data directory the space for a snapshot
		available := max(free, 0)/freeShare + d.Size()
		budget = min(budget, available-mustKeep)
	}

	// A compaction will free the space that its snapshot takes now, but must not raise the budget before it ends.
	if compacting != nil {
		return min(budget+compacting.bytes, compacting.budgetBefore)
	}
	return budget
}

// Compact calls replace, which writes a snapshot and removes the older files, and then refills the reserves before
// other processes take the freed space. Meanwhile the snapshot does not count against the budget. One call may run at a
// time.
func (k *Keeper) Compact(replace func() error) error {
	k.compacting.Store(&compactionSpace{k.snapshotBytes(), k.Budget()})
	defer k.compacting.Store(nil)
	defer k.Refill()
	return replace()
}
