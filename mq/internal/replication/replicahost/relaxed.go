package replicahost

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
)

// A relaxed topic acknowledges records before they are synced, so a crash of the machine can lose them. The next start
// must know which topics that concerns, even if their settings have changed since. Invariant: the data directories list
// a topic as relaxed for as long as it may have such records.
//
//  1. listOnDisk lists the topic. Only then does settingsOf let it relax flush.
//  2. When the topic is hardened, which means that it syncs again, syncHardened syncs its logs.
//  3. unlistHardened takes it off the list.

// relaxedTopics keeps the data directories' lists of relaxed topics up to date.
type relaxedTopics struct {
	env
	replicas  *registry
	applySoon func() // wakes Host.run, which calls unlistHardened

	toUnlist wake.Set[zklayout.ID] // the topics that syncHardened has synced
}

// listOnDisk records on disk which of these topics relax flush and have a replica here.
func (rt *relaxedTopics) listOnDisk(img *metadata.Image, topics []string) {
	var relaxed []zklayout.ID
	for _, name := range topics {
		t := img.Topics.Get(name)
		here := func(p metadata.Partition) bool { return slices.Contains(p.Replicas, rt.self) }
		exists := t != nil && !t.ID.IsZero()
		if !exists || rt.dirs.Relaxes(t.ID) || !slices.ContainsFunc(t.Partitions, here) {
			continue
		}
		if s := rt.cfg.TopicSettings(img, t); !s.Durable {
			relaxed = append(relaxed, t.ID)
		}
	}
	if len(relaxed) == 0 {
		return
	}

	if err := rt.dirs.NoteRelaxed(relaxed); err != nil {
		rt.log.Error("the data directory cannot record which topics relax flushing, so their records are still synced before they are acknowledged",
			"topics", len(relaxed), "err", err)
	}
}

// settingsOf returns a topic's settings, with flush relaxed only if the data directories have recorded that.
func (rt *relaxedTopics) settingsOf(img *metadata.Image, t *metadata.Topic) brokercfg.TopicSettings {
	s := rt.cfg.TopicSettings(img, t)
	if !s.Durable && !rt.dirs.Relaxes(t.ID) {
		s.Harden()
	}
	return s
}

// syncHardened syncs the replicas of topics that are listed as relaxed but no longer are, and queues those topics for
// unlistHardened.
func (rt *relaxedTopics) syncHardened() {
	listed := rt.dirs.RelaxedTopics()
	if len(listed) == 0 || rt.registeredSession() == nil {
		return // until the broker has registered, the replicas may not be open yet
	}

	stillRelaxed := rt.replicas.possiblyRelaxed()
	hardened := map[zklayout.ID]bool{}
	for id := range listed {
		if !stillRelaxed[id] {
			hardened[id] = true
		}
	}
	if len(hardened) == 0 {
		return
	}

	for _, p := range rt.replicas.all() {
		if !hardened[p.key.Topic] {
			continue
		}
		p.lockLog() // waits for an append that began under the former settings
		p.unlockLog()
		if err := p.log.Flush(); err != nil {
			delete(hardened, p.key.Topic)
		}
	}
	if len(hardened) == 0 {
		return
	}

	for id := range hardened {
		rt.toUnlist.Add(id)
	}
	rt.applySoon()
}

// unlistHardened removes synced topics from the record of relaxed ones, unless they have been relaxed again.
func (rt *relaxedTopics) unlistHardened() {
	hardened := slices.Collect(maps.Keys(rt.toUnlist.Take()))
	if len(hardened) == 0 {
		return
	}
	stillRelaxed := rt.replicas.possiblyRelaxed()
	hardened = slices.DeleteFunc(hardened, func(id zklayout.ID) bool { return stillRelaxed[id] })
	if err := rt.dirs.ForgetRelaxed(hardened); err != nil {
		rt.log.Warn("the data directory cannot record that topics no longer relax flushing", "topics", len(hardened), "err", err) // until the next checkpoint
	}
}
