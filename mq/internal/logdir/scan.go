package logdir

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/layout"
)

// Scan compares what a starting broker finds in its directories with its last registration (R9).
//
// A replica has no files before its first record, so one that is found nowhere is either empty or in a directory that is absent. A directory's
// high watermarks tell the two apart, since they name its empty replicas too. They may be late, which errs towards distrust.
type Scan struct {
	disks   *Set
	online  []*Dir
	trusted []*Dir // no absent directory can have a newer copy of what they hold
	fresh   []*Dir // not registered
	absent  bool   // a registered directory is not online, or there was no registration
	waiting bool   // it may be among the offline ones, and come back
}

// lastUsed orders registered directories by when they were last online.
func lastUsed(d layout.Directory) int64 { return cmp.Or(d.OfflineSince, math.MaxInt64) }

// Scan gives the replicas that were found their homes, and decides what the broker registers in this incarnation.
func (ds *Set) Scan(former []layout.Directory, incarnation int64) *Scan {
	s := &Scan{disks: ds, online: ds.Online()}
	absent, now := slices.Clone(former), []layout.Directory{}
	for _, d := range s.online {
		absent, now = slices.DeleteFunc(absent, d.is), append(now, layout.Directory{ID: d.id.Directory})
	}
	s.absent, s.waiting = len(absent) > 0 || len(former) == 0, len(absent) > 0 && len(s.online) < len(ds.all)
	for _, d := range s.online {
		if i := slices.IndexFunc(former, d.is); i < 0 {
			s.fresh = append(s.fresh, d)
		} else if !slices.ContainsFunc(absent, func(a layout.Directory) bool { return lastUsed(a) > lastUsed(former[i]) }) {
			s.trusted = append(s.trusted, d)
		}
	}
	if s.waiting {
		for _, a := range absent {
			now = append(now, layout.Directory{ID: a.ID, OfflineSince: cmp.Or(a.OfflineSince, incarnation)})
		}
	} else {
		s.adoptReady()
	}
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ds.mu.registered = now
	for _, d := range s.online {
		for key := range d.found {
			if other := ds.mu.homes[key]; other != nil && other != d {
				ds.mu.refused[key] = fmt.Errorf("it is both in %s and in %s: remove the older one, and restart the broker", other.PartitionDir(key), d.PartitionDir(key))
			} else {
				ds.setHomeLocked(key, d)
			}
		}
	}
	return s
}

// adoptReady takes the complete copy that an interrupted move has left for the replica, unless the source may still be.
func (s *Scan) adoptReady() {
	for _, d := range s.online {
		for _, key := range d.stages.ready {
			if !slices.ContainsFunc(s.online, func(o *Dir) bool { return o.found[key] && !o.adopted(key) || o.hides(key) != nil }) {
				d.found[key] = true
			}
		}
	}
}

// Judge says what a replica of this broker may have lost with a directory; nothing if it has lost nothing, or has to wait for one. found is the
// directory that has its files, if it is to be believed.
func (s *Scan) Judge(key Key) (found *Dir, missing string) {
	ds := s.disks
	ds.mu.Lock()
	defer ds.mu.Unlock()
	home := ds.mu.homes[key]
	if home == nil || !home.found[key] {
		return nil, s.judgeUnfoundLocked(key)
	}
	switch {
	case ds.mu.refused[key] != nil:
		return nil, "unknown: it is in two data directories"
	case home.adopted(key) && s.absent:
		return nil, "unknown: it was being moved, perhaps from a data directory that is gone"
	case !slices.Contains(s.trusted, home):
		return nil, "what was written while the broker ran without the data directory " + home.dir
	}
	return home, ""
}

func (s *Scan) judgeUnfoundLocked(key Key) (missing string) {
	ds := s.disks
	for _, d := range s.online {
		if err := d.hides(key); err != nil {
			ds.mu.refused[key] = err
			return ""
		}
	}
	var empty []*Dir
	written := false
	for _, d := range s.trusted {
		if offset, named := d.watermarks[key]; offset > 0 {
			written = true
		} else if named {
			empty = append(empty, d)
		}
	}
	homes := s.fresh // the replacement of a disk takes what that had
	switch {
	case len(empty) > 0 && !written:
		homes = empty
	case s.waiting:
		ds.mu.refused[key] = ErrOffline
		return ""
	case s.absent:
		missing = "everything: the data directory is not the one that the broker had"
	case written:
		missing = "everything: its files are gone from the data directory"
	}
	if ds.mu.homes[key] == nil { // else an attempt to start that lost its session has chosen
		ds.placeLocked(key, homes)
	}
	return missing
}
