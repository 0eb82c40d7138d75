package logdir

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// A broker's data directories may be added, removed, replaced or offline between two starts. Suppose that it runs for a
// week without directory A, and copies one of A's replicas from the leader into B. Then it starts with A but without B.
// The files in A look intact, but lack a week of acknowledged records, so that replica must not stay in the ISR.
//
// To detect this, each start registers the directories' ids in ZooKeeper, and since when each has been offline.
// Set.Scan compares the directories with the last registration:
//
//	registered  online  the directory is
//	yes         no      absent
//	yes         yes     trusted, unless an absent one was in use later, as B was
//	no          yes     unregistered: new, or a replacement
//
// The scan also gives each replica that it finds a home: the directory in which the replica will be opened. The broker
// then calls Judge for each replica that is assigned to it, to learn whether that may have lost records.

// These texts tell an operator what a replica may have lost.
const (
	lostWithFiles     = "everything: its files are gone from the data directory"
	lostWithDirectory = "everything: the data directory is not the one that the broker had"
	lostWhileAbsent   = "what was written while the broker ran without the data directory " // its path follows
)

// Scan compares what a starting broker finds in its directories with its last registration.
type Scan struct {
	set          *Set
	online       []*Dir
	trusted      []*Dir // no absent directory can have a newer copy of what they hold
	unregistered []*Dir // new or replaced since the last registration

	// An absent directory may have been removed or replaced for good, or may only be offline.
	someAbsent      bool // a directory is absent, or there is no registration to rule that out
	absentMayReturn bool // a directory is absent, and may be a configured one that is offline
}

// lastUsed orders registered directories by when they were last online. OfflineSince is the first incarnation that ran
// without the directory, or 0 if the last one had it, which ranks highest.
func lastUsed(d zklayout.Directory) int64 { return cmp.Or(d.OfflineSince, math.MaxInt64) }

// anyUsedLater reports whether one of the absent directories was online later than d, and so may hold newer copies.
func anyUsedLater(absent []zklayout.Directory, d zklayout.Directory) bool {
	return slices.ContainsFunc(absent, func(a zklayout.Directory) bool { return lastUsed(a) > lastUsed(d) })
}

// Scan assigns the replicas that were found to their directories, and decides which directories the broker registers.
// former is the last registration, and incarnation numbers this start of the broker.
func (set *Set) Scan(former []zklayout.Directory, incarnation int64) *Scan {
	s := &Scan{set: set, online: set.Online()}
	absent := slices.Clone(former)
	registration := []zklayout.Directory{}
	for _, d := range s.online {
		absent = slices.DeleteFunc(absent, d.is)
		registration = append(registration, zklayout.Directory{ID: d.id.Directory})
	}

	s.someAbsent = len(absent) > 0 || len(former) == 0
	s.absentMayReturn = len(absent) > 0 && len(s.online) < len(set.All())
	for _, d := range s.online {
		if i := slices.IndexFunc(former, d.is); i < 0 {
			s.unregistered = append(s.unregistered, d)
		} else if !anyUsedLater(absent, former[i]) {
			s.trusted = append(s.trusted, d)
		}
	}

	s.resolveLostStages()
	if s.absentMayReturn { // the absent directories stay registered
		for _, a := range absent {
			registration = append(registration, zklayout.Directory{ID: a.ID, OfflineSince: cmp.Or(a.OfflineSince, incarnation)})
		}
	} else {
		s.adoptReady() // no offline directory can come back with a move's source
	}

	set.mu.Lock()
	defer set.mu.Unlock()
	set.mu.registered = registration
	for _, d := range s.online {
		d.everOnline = true
		for key := range d.foundAtOpen { // the replicas that have files in d
			if other := set.mu.homes[key]; other != nil && other != d {
				// An entry in openErrors keeps the replica from being opened.
				set.mu.openErrors[key] = fmt.Errorf("it is both in %s and in %s: remove the older one, and restart the broker", other.PartitionDir(key), d.PartitionDir(key))
			} else {
				set.setHomeLocked(key, d)
			}
		}
	}
	return s
}

// resolveLostStages deals with the directories whose file of stages is damaged. While a replica moves between two
// directories, both have a copy, and those files (Dir.stages) say which copy counts.
//
// If a trusted directory with an intact file has the same replica, the copy beside the damaged file is left over from a
// move, and is marked for deletion. If a directory is absent, any copy may be such a leftover, so none is trusted.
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
			hasCurrentCopy := func(o *Dir) bool { return o != d && !o.stages.fileDamaged && o.foundAtOpen[key] }
			if !slices.ContainsFunc(s.trusted, hasCurrentCopy) {
				continue
			}
			if err := d.SetStage(key, StageObsolete); err == nil {
				delete(d.foundAtOpen, key)
				delete(d.watermarks, key)
			}
		}
	}
}

// adoptReady finishes the moves that a stop interrupted when the new copy was already complete (ready). Such a copy is
// not in foundAtOpen at first. If the move's source is gone, adoptReady adds the copy there, and it is then "adopted".
func (s *Scan) adoptReady() {
	for _, d := range s.online {
		for _, key := range d.stages.ready {
			mayHaveSource := func(other *Dir) bool {
				hasSource := other.foundAtOpen[key] && !other.adopted(key)
				return hasSource || other.listingError(key) != nil // what could not be listed may have it too
			}
			if !slices.ContainsFunc(s.online, mayHaveSource) {
				d.foundAtOpen[key] = true
			}
		}
	}
}

// Judge says whether a replica of this broker has kept its records. There are three outcomes:
//
//   - found is set: that directory has the replica's files, and they can be trusted.
//   - loss is set: the replica may have lost records, and the text tells the operator which.
//   - Neither is set: the replica never had records, or cannot be opened until a directory is readable again.
func (s *Scan) Judge(key Key) (found *Dir, loss string) {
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
		return nil, lostWhileAbsent + home.dir
	}
	return home, ""
}

// judgeUnfoundLocked handles a replica that has no files in any online directory. That need not be a loss, since a
// replica has no files before its first record. A directory's saved high watermarks list such empty replicas too.
//
//  1. Part of a directory could not be listed, and may have the files: the replica stays closed.
//  2. A trusted directory lists the replica as empty: that is its home, and nothing is lost.
//  3. The files may be in an offline directory: the replica stays closed.
//  4. Otherwise the replica begins anew. That is a loss if a directory is absent, or a high watermark shows records.
func (s *Scan) judgeUnfoundLocked(key Key) (loss string) {
	set := s.set
	for _, d := range s.online {
		if err := d.listingError(key); err != nil { // case 1
			s.refuseLocked(key, d, err)
			return ""
		}
	}

	var empty []*Dir // the directories that list the replica as empty
	hadRecords := false
	for _, d := range s.trusted {
		if offset, named := d.watermarks[key]; offset > 0 {
			hadRecords = true
		} else if named {
			empty = append(empty, d)
		}
	}

	if len(empty) > 0 && !hadRecords { // case 2
		s.placeOnceLocked(key, empty)
		return ""
	}
	if s.absentMayReturn { // case 3
		set.mu.openErrors[key] = ErrOffline
		return ""
	}

	s.placeOnceLocked(key, s.unregistered) // case 4: a replacement disk takes the replicas of the old one
	switch {
	case s.someAbsent:
		return lostWithDirectory
	case hadRecords:
		return lostWithFiles
	}
	return "" // nothing shows that the replica ever had records
}

// refuseLocked keeps a replica from being opened, because it may be in a part of d that could not be listed. That part
// may be the journal, the log that d's small partitions share. If the journal is damaged, a repair will copy the
// replica anew, and d becomes the home of that copy.
func (s *Scan) refuseLocked(key Key, d *Dir, listingErr error) {
	s.set.mu.openErrors[key] = listingErr
	if !d.JournalDamaged() {
		return
	}
	if _, listed := d.watermarks[key]; s.absentMayReturn && !listed {
		// The replica may be in the offline directory instead, and a new copy here would make two.
		s.set.mu.openErrors[key] = ErrOffline
		return
	}
	s.set.setHomeLocked(key, d)
}

// placeOnceLocked chooses a replica's home among the candidates, if any, unless an earlier attempt to start has.
func (s *Scan) placeOnceLocked(key Key, candidates []*Dir) {
	if s.set.mu.homes[key] == nil {
		s.set.placeLocked(key, candidates)
	}
}
