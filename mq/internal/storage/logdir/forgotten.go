package logdir

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// Forgotten is a topic that has files on the disk for partitions which the ensemble does not know.
type Forgotten struct {
	ID   zklayout.ID
	Name string // empty if the broker has not saved it
	// Known is how many partitions the ensemble has, and Partitions how many the broker had.
	Known, Partitions int
}

// String names the topic for people.
func (f Forgotten) String() string {
	switch {
	case f.Name == "":
		return "topic with id " + f.ID.String()
	case f.Known > 0:
		return fmt.Sprintf("topic %s from partition %d on", f.Name, f.Known)
	}
	return "topic " + f.Name
}

// RecoveredName returns the name under which a wholly forgotten topic comes back: its own, unless that is unknown or
// taken.
func (f Forgotten) RecoveredName(taken func(name string) bool) string {
	if topicname.Check(f.Name) != "" || taken(f.Name) {
		return "recovered-" + f.ID.String()
	}
	return f.Name
}

// RecoverAdvice returns the command that brings back the forgotten topics of a directory.
func RecoverAdvice(dir string) string {
	return "vivarium repair -apply -recover-topics " + escape.ShellWord(dir)
}

// FindForgotten returns the forgotten topics by name. stored are the partitions with files, and listed those with a
// saved high watermark, which include the empty ones. known returns how many partitions of a topic the ensemble has.
func FindForgotten(stored, listed iter.Seq[Key], names map[zklayout.ID]string, known func(zklayout.ID) int) []Forgotten {
	found := map[zklayout.ID]Forgotten{}
	for key := range stored {
		if n := known(key.Topic); int(key.Index) >= n {
			partitions := max(found[key.Topic].Partitions, int(key.Index)+1)
			found[key.Topic] = Forgotten{ID: key.Topic, Name: names[key.Topic], Known: n, Partitions: partitions}
		}
	}
	for key := range listed {
		if f, ok := found[key.Topic]; ok {
			f.Partitions = max(f.Partitions, int(key.Index)+1)
			found[key.Topic] = f
		}
	}
	return slices.SortedFunc(maps.Values(found), func(a, b Forgotten) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), slices.Compare(a.ID[:], b.ID[:]))
	})
}

// Forgotten returns the topics that the directories had when they were opened, and that the ensemble lacks.
func (set *Set) Forgotten(known func(zklayout.ID) int) []Forgotten {
	var stored, listed []Key
	names := map[zklayout.ID]string{}
	for _, d := range set.Online() {
		stored = slices.AppendSeq(stored, maps.Keys(d.foundAtOpen))
		listed = slices.AppendSeq(listed, maps.Keys(d.watermarks))
		maps.Copy(names, d.names)
	}
	return FindForgotten(slices.Values(stored), slices.Values(listed), names, known)
}
