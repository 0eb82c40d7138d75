package logdir

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// Directories may be added, removed, replaced or offline between two starts, and a replica may have been copied to
// another one meanwhile. Invariant: a replica's files are trusted only if no absent directory can hold a newer copy.
//
//  1. Set.Scan sorts the online directories into trusted, outdated and new ones, and finishes interrupted moves.
//  2. Judge says for each assigned replica what it may have lost, or that it waits for an offline directory.

// Scan compares what a starting broker finds in its directories with its last registration (R9).
//
// A replica has no files before its first record, so one that is found nowhere is either empty or in an absent
// directory. A directory's high watermarks tell the two apart, since they list its empty replicas too. If they are out
// of date, the scan errs towards distrust.
type Scan struct {
	set             *Set
	online          []*Dir
	trusted         []*Dir // no absent directory can have a newer copy of what they hold
	unregistered    []*Dir // not registered
	someAbsent      bool   // a registered directory is not online, or there was no registration
	absentMayReturn bool   // the absent one may be among the offline ones, and come back
}

// lastUsed orders registered directories by when they were last online.
func lastUsed(d zklayout.Directory) int64 { return cmp.Or(d.OfflineSince, math.MaxInt64) }

// Scan assigns the replicas that were found to their directories, and decides which directories the broker registers in
// this incarnation.
func (set *Set) Scan(former []zklayout.Directory, incarnation int64) *Scan {
	s := &Scan{set: set, online: set.Online()}
	absent, now := slices.Clone(former), []zklayout.Directory{}
	for _, d := range s.online {
		absent = slices.DeleteFunc(absent, d.is)
		now = append(now, zklayout.Directory{ID: d.id.Directory})
	}

	s.someAbsent = len(absent) > 0 || len(former) == 0
	s.absentMayReturn = len(absent) > 0 && len(s.online) < len(set.All())
	for _, d := range s.online {
		if i := slices.IndexFunc(former, d.is); i < 0 {
			s.unregistered = append(s.unregistered, d)
		} else if !slices.ContainsFunc(absent, func(a zklayout.Directory) bool { return lastUsed(a) > lastUsed(former[i]) }) {
			s.trusted = append(s.trusted, d)
		}
	}

	s.resolveLostStages()
	if s.absentMayReturn {
		for _, a := range absent {
			now = append(now, zklayout.Directory{ID: a.ID, OfflineSince: cmp.Or(a.OfflineSince, incarnation)})
		}
	} else {
		s.adoptReady()
	}

	set.mu.Lock()
	defer set.mu.Unlock()
	set.mu.registered = now
	for _, d := range s.online {
		d.scanned = true
		for key := range d.foundAtOpen {
			if other := set.mu.homes[key]; other != nil && other != d {
				set.mu.openErrors[key] = fmt.Errorf("it is both in %s and in %s: remove the older one, and restart the broker", other.PartitionDir(key), d.PartitionDir(key))
			} else {
				set.setHomeLocked(key, d)
			}
		}
	}
	return s
}

// resolveLostStages deals with the directories whose list of moves was damaged. If another trusted directory has the
// same partition, the copy in the damaged directory is left over from a move. If a directory is absent, any copy may be
// such a leftover, so none is trusted.
func (s *Scan) resolveLostStages() {
	for _, d := range s.online {
		if !d.stages.fileDamaged {
			continue
		}
		if s.someAbsent {
			s.trusted = slices.DeleteFunc(s.trusted, func(t *Dir) bool { return t == d })
			continue
		}
		for key := range d.foundAtOpen {
			current := func(o *Dir) bool { return o != d && !o.stages.fileDamaged && o.foundAtOpen[key] }
			if slices.ContainsFunc(s.trusted, current) && d.SetStage(key, StageObsolete) == nil {
				delete(d.foundAtOpen, key)
				delete(d.watermarks, key)
			}
		}
	}
}

// adoptReady takes the complete copy of an interrupted move as the replica, unless the source may still be current.
func (s *Scan) adoptReady() {
	for _, d := range s.online {
		for _, key := range d.stages.ready {
			if !slices.ContainsFunc(s.online, func(o *Dir) bool { return (o.foundAtOpen[key] && !o.adopted(key)) || o.listingError(key) != nil }) {
				d.foundAtOpen[key] = true
			}
		}
	}
}

// Judge describes what a replica of this broker may have lost with a directory. missing is empty if it has lost
// nothing, or has to wait for an offline directory. found is the directory with its files, if they can be trusted.
func (s *Scan) Judge(key Key) (found *Dir, missing string) {
	set := s.set
	set.mu.Lock()
	defer set.mu.Unlock()
	home := set.mu.homes[key]
	if home == nil || !home.foundAtOpen[key] {
		return nil, s.judgeUnfoundLocked(key)
	}
	switch {
	case set.mu.openErrors[key] != nil:
		return nil, "unknown: it is in two data directories"
	case home.adopted(key) && s.someAbsent:
		return nil, "unknown: it was being moved, perhaps from a data directory that is gone"
	case !slices.Contains(s.trusted, home):
		return nil, "what was written while the broker ran without the data directory " + home.dir
	}
	return home, ""
}

// judgeUnfoundLocked handles a replica that has no files in any online directory. It chooses a home, or refuses the
// replica while its files may be in a place that cannot be read.
func (s *Scan) judgeUnfoundLocked(key Key) (missing string) {
	set := s.set
	for _, d := range s.online {
		if err := d.listingError(key); err != nil {
			if _, named := d.watermarks[key]; d.JournalDamaged() && s.absentMayReturn && !named {
				err = ErrOffline // the replica may be in the offline directory, and a new copy here would make two
			} else if d.JournalDamaged() {
				set.setHomeLocked(key, d) // where its new copy goes
			}
			set.mu.openErrors[key] = err
			return ""
		}
	}

	var empty []*Dir
	hadRecords := false
	for _, d := range s.trusted {
		if offset, named := d.watermarks[key]; offset > 0 {
			hadRecords = true
		} else if named {
			empty = append(empty, d)
		}
	}

	homes := s.unregistered // a replacement disk takes the replicas of the old one
	switch {
	case len(empty) > 0 && !hadRecords:
		homes = empty
	case s.absentMayReturn:
		set.mu.openErrors[key] = ErrOffline
		return ""
	case s.someAbsent:
		missing = "everything: the data directory is not the one that the broker had"
	case hadRecords:
		missing = "everything: its files are gone from the data directory"
	}
	if set.mu.homes[key] == nil { // otherwise an earlier attempt to start has chosen one
		set.placeLocked(key, homes)
	}
	return missing
}
