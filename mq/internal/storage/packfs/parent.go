package packfs

import (
	"errors"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"sync/atomic"
)

// parent is a directory above the partitions' directories: the root, or a topic's directory. Its packed entries exist
// only in the journal, so a topic's directory that has no other entries need not be on the disk.
//
// Every new partition syncs all its ancestors, mostly in vain. So a parent tracks what has changed since its last sync,
// in the journal and on the disk, and syncParent skips the rest.
type parent struct {
	packed  map[string]struct{} // the names of the packed entries; guarded by FS.mu
	lastKey atomic.Uint64       // the key of the journal's last record that added or dropped a packed entry

	// diskChanges counts the changes of the entries on the disk, and syncedChanges those that are durable.
	diskChanges, syncedChanges atomic.Uint64

	syncing ioMutex // held during a sync, which the callers that wait may share
	created bool    // its creation on the disk has been counted as a change of the root; guarded by FS.mu
}

// parentLocked returns the state of a parent, which it creates if necessary. The root's name is ".".
func (f *FS) parentLocked(name string) *parent {
	p := f.mu.parents[name]
	if p == nil {
		p = &parent{packed: map[string]struct{}{}, syncing: make(ioMutex, 1)}
		p.diskChanges.Store(1) // the last process may have left an unsynced change
		f.mu.parents[name] = p
	}
	return p
}

// packedIn returns the names of the packed directories in a parent.
func (f *FS) packedIn(name string) []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p := f.mu.parents[name]; p != nil {
		return slices.Collect(maps.Keys(p.packed))
	}
	return nil
}

// hasPacked reports whether a parent has a packed directory.
func (f *FS) hasPacked(name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.mu.parents[name]
	return p != nil && len(p.packed) > 0
}

// packedParents returns the names of the parents that have packed directories.
func (f *FS) packedParents() (names []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for name, p := range f.mu.parents {
		if len(p.packed) > 0 {
			names = append(names, name)
		}
	}
	return names
}

// noteDiskChange notes that a name on the disk may have been created or removed. Only the directories of topics
// (depthTopic) and of partitions (depthDir) matter, since only they are entries of a parent.
func (f *FS) noteDiskChange(at place) {
	if at.depth != depthTopic && at.depth != depthDir {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if p := f.mu.parents[path.Dir(at.name)]; p != nil {
		p.diskChanges.Add(1)
	}
	// The name may be that of a removed parent. Its entry goes once nothing in the journal depends on it.
	if p := f.mu.parents[at.name]; p != nil && len(p.packed) == 0 && p.lastKey.Load() <= f.journal.syncedKey.Load() {
		delete(f.mu.parents, at.name)
	}
}

// noteMkdirAll notes the names that a successful MkdirAll two or more levels below the root may have added. Only the
// first such call below a topic's directory can have created that directory, and so changed the root.
func (f *FS) noteMkdirAll(at place) {
	name, _, _ := strings.Cut(at.name, "/")
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.parentLocked(name)
	p.diskChanges.Add(1)
	if !p.created {
		p.created = true
		f.parentLocked(".").diskChanges.Add(1)
	}
}

// forgetCreation is called before a name is removed from the disk. A parent of that name may then be created again.
func (f *FS) forgetCreation(at place) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p := f.mu.parents[at.name]; p != nil {
		p.created = false
	}
}

// syncParent makes a parent's entries durable: the packed ones through the journal, and the others on the disk.
func (f *FS) syncParent(name string) error {
	f.mu.Lock()
	p := f.parentLocked(name)
	f.mu.Unlock()
	needed := p.diskChanges.Load()
	if err := f.journal.sync(p.lastKey.Load()); err != nil {
		return err
	}
	if p.syncedChanges.Load() >= needed {
		return nil
	}

	p.syncing.lock()
	defer p.syncing.unlock()
	if p.syncedChanges.Load() >= needed { // another caller's sync has covered these changes
		return nil
	}
	covered := p.diskChanges.Load() // this sync also covers the changes made during the wait
	err := f.disk.SyncDir(f.path(name))
	onlyInJournal := errors.Is(err, fs.ErrNotExist) && p.lastKey.Load() > 0
	if err != nil && !onlyInJournal {
		return err
	}
	raise(&p.syncedChanges, covered)
	return nil
}
