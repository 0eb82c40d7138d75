package replicahost

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
)

// A relaxed topic acknowledges records before they are synced, so a crash of the machine can lose them. The next start
// must know which topics that concerns, even if their settings have changed since. Invariant: the data directories list
// a topic as relaxed for as long as it may have such records.
//
//  1. noteRelaxed lists the topic. Only then does settingsOf let it relax flush.
//  2. When the topic is hardened, which means that it syncs again, syncHardened syncs its logs.
//  3. forgetHardened takes it off the list.

// noteRelaxed records on disk which of these topics relax flush and have a replica here.
func (h *Host) noteRelaxed(img *metadata.Image, topics []string) {
	var relaxed []zklayout.ID
	for _, name := range topics {
		t := img.Topics.Get(name)
		here := func(p metadata.Partition) bool { return slices.Contains(p.Replicas, h.self) }
		exists := t != nil && !t.ID.IsZero()
		if !exists || h.dirs.Relaxes(t.ID) || !slices.ContainsFunc(t.Partitions, here) {
			continue
		}
		if s := h.cfg.TopicSettings(img, t); !s.Durable {
			relaxed = append(relaxed, t.ID)
		}
	}
	if len(relaxed) == 0 {
		return
	}

	if err := h.dirs.NoteRelaxed(relaxed); err != nil {
		h.log.Error("records are synced before they are acknowledged, against the configuration of their topics: these cannot be noted", "topics", len(relaxed), "err", err)
	}
}

// settingsOf returns a topic's settings, with flush relaxed only if the data directories have recorded that.
func (h *Host) settingsOf(img *metadata.Image, t *metadata.Topic) brokercfg.TopicSettings {
	s := h.cfg.TopicSettings(img, t)
	if !s.Durable && !h.dirs.Relaxes(t.ID) {
		s.Harden()
	}
	return s
}

// syncHardened syncs the replicas of topics that are recorded as relaxed but no longer are. Then run removes those
// topics from the record.
func (h *Host) syncHardened() {
	noted := h.dirs.RelaxedTopics()
	if len(noted) == 0 || h.registeredSession() == nil {
		return // without an incarnation the replicas may not be open yet
	}

	relaxing, synced := h.replicas.relaxing(), map[zklayout.ID]bool{}
	for id := range noted {
		if !relaxing[id] {
			synced[id] = true
		}
	}
	if len(synced) == 0 {
		return
	}

	for _, p := range h.All() {
		if !synced[p.key.Topic] {
			continue
		}
		p.lockLog() // waits for an append that began under the former settings
		p.unlockLog()
		if p.log.Flush() != nil {
			delete(synced, p.key.Topic)
		}
	}
	if len(synced) == 0 {
		return
	}

	h.pending.Lock()
	for id := range synced {
		h.pending.synced = append(h.pending.synced, id)
	}
	h.pending.Unlock()
	h.wakeUp()
}

// forgetHardened removes synced topics from the record of relaxed ones, unless they have been relaxed again.
func (h *Host) forgetHardened(synced []zklayout.ID) {
	if len(synced) == 0 {
		return
	}
	relaxing := h.replicas.relaxing()
	synced = slices.DeleteFunc(synced, func(id zklayout.ID) bool { return relaxing[id] })
	if err := h.dirs.ForgetRelaxed(synced); err != nil {
		h.log.Warn("topics stay noted as relaxed", "topics", len(synced), "err", err) // until the next checkpoint
	}
}
