package dircheck

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// After a crash, the last records of a broker's logs may be only in its redo log. That is no damage. A repair that is
// applied replays the redo log before anything else, and the other tools replay it into an overlay.

func pendingNote(root string) string {
	return "a replay of the redo log is pending: the next start restores the logs' last records, and so does vivarium repair -apply " + escape.ShellWord(root)
}

// checkRedo checks the redo log, and lets the later checks see its records. It returns false if they cannot.
func (c *checker) checkRedo(pending *logdir.PendingReplay) bool {
	dir := filepath.Join(c.root, logdir.RedoDir)
	if pending == nil {
		if c.inScope(dir) && exists(dir) {
			c.checked(dir, dir+": no log needs it, and the next start removes it\n", nil)
		}
		return true
	}

	c.disk = newOverlay(vfs.OS)
	damage, err := pending.Preview(c.disk)
	c.checked(dir, pendingNote(c.root)+"\n", cmp.Or(err, damage))
	return err == nil
}

// replay replays a pending redo log: on the disk if the repair is applied, and otherwise only in r.disk.
func (r *repair) replay() error {
	pending, err := logdir.FindReplay(r.disk, r.root)
	if pending == nil {
		return err
	}
	view := newOverlay(r.disk)
	if r.redoDamage, err = pending.Preview(view); err != nil {
		return err
	}
	if r.mode == Plan {
		r.disk = view
		r.Notes = append(r.Notes, pendingNote(r.root))
		return nil
	}

	if err := pending.Apply(); err != nil {
		return err
	}
	r.Notes = append(r.Notes, "the redo log of "+r.root+" was replayed")
	return nil
}

// planLostRedo reports what a damaged redo log may have cost, and consents to that.
func (r *repair) planLostRedo(stored map[logdir.Key]partition.SalvageConfig) {
	if r.redoDamage == nil {
		return
	}
	r.consent.Trust = true
	r.Damage = append(r.Damage, fmt.Sprintf("the redo log is damaged or missing: %v", r.redoDamage))
	for _, key := range slices.SortedFunc(maps.Keys(stored), logdir.Key.Compare) {
		if stored[key].FS == r.disk { // a partition in the journal does not use the redo log
			r.Lost = append(r.Lost, r.label(key)+": "+lostTailText)
		}
	}
}
