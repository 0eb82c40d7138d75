package replicas

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// noteRelaxed notes those of the topics that relax flush and have a replica here, before they do.
func (h *Host) noteRelaxed(img *meta.Image, topics []string) {
	var relaxed []layout.ID
	for _, name := range topics {
		t := img.Topics[name]
		here := func(p meta.Partition) bool { return slices.Contains(p.Replicas, h.self) }
		if t == nil || t.ID.IsZero() || h.disks.Relaxes(t.ID) || !slices.ContainsFunc(t.Partitions, here) {
			continue
		}
		if s := h.cfg.TopicSettings(img, t); !s.Durable {
			relaxed = append(relaxed, t.ID)
		}
	}
	if len(relaxed) == 0 {
		return
	}
	if err := h.disks.NoteRelaxed(relaxed); err != nil {
		h.log.Error("records are synced before they are acknowledged, against the configuration of their topics: these cannot be noted", "topics", len(relaxed), "err", err)
	}
}

// settingsOf is Config.settingsOf, but that a topic that is not noted as relaxed is not.
func (h *Host) settingsOf(img *meta.Image, t *meta.Topic) brokercfg.TopicSettings {
	s := h.cfg.TopicSettings(img, t)
	if !s.Durable && !h.disks.Relaxes(t.ID) {
		s.Harden()
	}
	return s
}

// relaxing returns the topics that may have a record acknowledged before it is synced. Of a replica that cannot be opened nobody knows.
func (h *Host) relaxing() map[layout.ID]bool {
	h.mu.RLock()
	defer h.mu.RUnlock()
	topics := map[layout.ID]bool{}
	for key := range h.mu.broken {
		topics[key.Topic] = true
	}
	for key, p := range h.mu.byID {
		if p.relaxed.Load() {
			topics[key.Topic] = true
		}
	}
	return topics
}

// syncHardened syncs the replicas of topics that are noted as relaxed and are so no more. The goroutine that follows images forgets them then.
func (h *Host) syncHardened() {
	noted := h.disks.RelaxedTopics()
	if session := h.view.Session(); len(noted) == 0 || session == nil || session.Incarnation() < 0 {
		return // without an incarnation the replicas may not be open yet
	}
	relaxing, synced := h.relaxing(), map[layout.ID]bool{}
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
		p.lockLog() // an append that has begun under the former settings ends first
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
	h.nudge()
}

// forgetHardened forgets topics that were synced, unless they have been relaxed again.
func (h *Host) forgetHardened(synced []layout.ID) {
	if len(synced) == 0 {
		return
	}
	relaxing := h.relaxing()
	synced = slices.DeleteFunc(synced, func(id layout.ID) bool { return relaxing[id] })
	if err := h.disks.ForgetRelaxed(synced); err != nil {
		h.log.Warn("topics stay noted as relaxed", "topics", len(synced), "err", err) // until the next checkpoint
	}
}
