package share

import (
	"maps"
	"slices"
)

// A queue skips the messages that none of its receivers wants. Say receiver A filters for "mail.*" and receiver B for
// "sms.*". While B restarts, only A runs, yet the sms messages must wait for B. So the group's coordinator keeps a
// Registry of receiver configs: the topic, filter, guarantees and limits that each receiver has asked for. B's config
// stays listed for a grace period (Settings.Grace) after B has left. Only then are its messages skipped.
//
// At a heartbeat, the coordinator calls UpdateRegistry, which takes these steps:
//
//  1. It lists the member's config. That replaces a placeholder: a config that keeps every message until the queue's
//     first real receiver comes.
//  2. It counts for how long each config has had no member while other receivers ran.
//  3. It drops the absent configs that need not stay, as the table shows.
//  4. If the registry is too large to store, it merges the newest configs into one overflow entry, which is always the
//     first. Partial marks the other entries whose topic may have a config in there.
//
// Each entry is a Listed. Its Away is the milliseconds of absence up to the time CountedAt.
//
//	the entry                                    is
//	has a member (Away is 0)                     kept
//	is absent, and a running filter covers it    dropped; its messages are still wanted
//	is absent for up to the grace period         kept, unless it is Revoked
//	is absent for longer, or absent and Revoked  dropped as "lapsed"; its messages no longer wait
//
// A heartbeat may be an explicit declaration of the queue. That marks the configs of its topic as Revoked.
//
// A "plain" member, such as a Kafka client or a receiver of an earlier release, sends no receiver config. It goes by
// the "plain config": the ordinary group settings KeyFilter and the like. While Registry.Plain is set, those settings
// count as one more receiver config. Otherwise the coordinator overwrites them with the combination of all entries.
// Registry.Keys is their ID after the last update, so a different ID shows that a client has changed them.

const (
	// registryBytesMax is the size at which a Registry is full. The caller of UpdateRegistry may still set its Cluster.
	registryBytesMax = SourcesBytesMax - 200
	// settleMillis is how long the coordinator leaves the plain config as a client has set it. A receiver of an
	// earlier release sets it, reads it back, and only then joins.
	settleMillis = 10_000
	// graceSteps is the number of writes in which the coordinator counts off a grace period.
	graceSteps = 10
	// justLeft is the first value of Listed.Away, since 0 means present.
	justLeft = 1
)

// Membership is what a coordinator knows of a group's members.
type Membership struct {
	ReceiverConfigs []uint64 // the IDs of their receiver configs
	Plain           bool     // a member has no receiver config
	// Unknown reports a member that has sent no heartbeat to this coordinator yet. It may have any receiver config.
	Unknown bool
	// Used reports that the group may have had plain members before.
	Used bool
	// Since is when the member that is asking joined, or sent its first heartbeat to this coordinator.
	Since int64
}

// UpdateRegistry returns the registry after a heartbeat, and the plain config to store with it. own is the member's
// receiver config, or nil if the member is plain or leaves; s.Registry must then not be nil. lapsed lists the dropped
// receiver configs whose messages no longer wait.
func (s *Settings) UpdateRegistry(now int64, own *ReceiverConfig, members Membership) (_ *Registry, plain ReceiverConfig, lapsed []ReceiverConfig) {
	plain = s.PlainConfig()
	// A first registry respects the plain config if members may have used it, or if it differs from the default.
	r := Registry{Keys: plain.ID(), Plain: members.Used || !plain.SameSelection(&ReceiverConfig{})}
	if s.Registry != nil {
		r = *s.Registry
		r.ReceiverConfigs = slices.Clone(r.ReceiverConfigs)
	}
	if len(members.ReceiverConfigs) == 0 && !members.Plain { // an idle queue stays as its last receivers left it
		return &r, plain, nil
	}

	declares := own != nil && own.Declares && !own.Placeholder
	if own != nil {
		r.add(Listed{ReceiverConfig: *own})
	}
	if declares {
		r.declare(own)
	}

	r.notePlain(now, plain, members, declares)
	r.dropPlaceholders(&plain, members)
	r.noteAbsences(now, members, s.Grace)
	var plainFilter *Filter
	if r.Plain && members.Plain {
		plainFilter = &plain.Filter
	}
	lapsed = r.dropAbsent(plainFilter, s.Grace)

	r.shrink()
	if !r.Plain {
		plain = r.combined()
	}
	r.Keys = plain.ID()
	return &r, plain, lapsed
}

// add lists a receiver config unless it is there.
func (r *Registry) add(l Listed) {
	l.Declares = false // it describes the heartbeat, and is never stored
	l.Partial = r.overflow() != nil
	if id := l.ID(); !slices.ContainsFunc(r.ReceiverConfigs, func(m Listed) bool { return m.ID() == id }) {
		r.ReceiverConfigs = append(r.ReceiverConfigs, l)
	}
}

// declare applies an explicit declaration. It leaves the receiver configs for the queue's other topics alone.
func (r *Registry) declare(own *ReceiverConfig) {
	r.Declared = own.Guarantees
	for i := range r.ReceiverConfigs {
		l := &r.ReceiverConfigs[i]
		l.Revoked = l.Revoked || l.Topic == own.Topic
	}
}

// notePlain decides whether the plain config counts as a receiver config. It counts while a plain member runs, and for
// settleMillis after the last one has left or a client has changed those settings. Then it is listed as absent, so
// that its filter gets a grace period. A declaration ends it at once.
func (r *Registry) notePlain(now int64, plain ReceiverConfig, members Membership, declares bool) {
	changed := r.Keys != plain.ID()
	if !members.Plain && !r.Plain && !changed {
		return
	}

	settling := r.SettleAt != 0
	clockSetBack := r.SettleAt > now+settleMillis
	switch {
	case members.Plain:
		r.Plain = true
		r.SettleAt = 0
	case declares && !members.Unknown:
		r.Plain = false
		r.SettleAt = 0
	case changed || !settling || clockSetBack:
		r.Plain = true
		r.SettleAt = now + settleMillis
	case now >= r.SettleAt && !members.Unknown:
		r.Plain = false
		r.SettleAt = 0
		for _, topic := range r.Topics() {
			plain.Topic = topic
			r.add(Listed{ReceiverConfig: plain, Away: justLeft, CountedAt: now})
		}
	}
}

// noteAbsences counts the time for which receiver configs have had no member while others read their topic.
func (r *Registry) noteAbsences(now int64, members Membership, grace int64) {
	topicIsRead := map[string]bool{}
	hasMember := make([]bool, len(r.ReceiverConfigs))
	unlisted := slices.Clone(members.ReceiverConfigs)
	for i, l := range r.ReceiverConfigs {
		id := l.ID()
		hasMember[i] = slices.Contains(members.ReceiverConfigs, id)
		topicIsRead[l.Topic] = topicIsRead[l.Topic] || hasMember[i] || members.Plain
		unlisted = slices.DeleteFunc(unlisted, func(other uint64) bool { return other == id })
	}

	if r.overflow() != nil {
		hasMember[0] = len(unlisted) > 0 // the overflow entry stands for the configs that are not listed
		topicIsRead[overflowTopic] = true
	}
	for i := range r.ReceiverConfigs {
		l := &r.ReceiverConfigs[i]
		l.CountedAt = min(l.CountedAt, now) // the clock may have been set back
		if hasMember[i] {
			l.Away = 0
			l.CountedAt = 0
			l.Revoked = false
		} else if topicIsRead[l.Topic] || l.Revoked {
			l.countAbsence(now, members, grace)
		}
	}
}

// countAbsence begins or lengthens Away. It counts in steps, because each new value is a write of the registry.
func (l *Listed) countAbsence(now int64, members Membership, grace int64) {
	if members.Unknown { // that member may have this receiver config
		return
	}
	elapsed := now - max(l.CountedAt, members.Since)
	switch {
	case l.present():
		l.Away = justLeft
		l.CountedAt = now
	case l.Away > 0 && elapsed >= max(grace/graceSteps, 1):
		l.Away += elapsed
		l.CountedAt = now
	}
}

// dropAbsent drops each absent receiver config that a running filter covers, or whose grace period is over. It returns
// the dropped configs that no running filter covers. plainFilter is the filter of the running plain members, or nil.
func (r *Registry) dropAbsent(plainFilter *Filter, grace int64) (lapsed []ReceiverConfig) {
	running := r.running()
	isCovered := func(l *Listed) bool {
		if plainFilter != nil && plainFilter.includes(&l.Filter) {
			return true
		}
		return slices.ContainsFunc(running, func(config ReceiverConfig) bool {
			return config.Topic == l.Topic && config.Filter.includes(&l.Filter)
		})
	}

	r.ReceiverConfigs = slices.DeleteFunc(r.ReceiverConfigs, func(l Listed) bool {
		if l.present() {
			return false
		}
		if isCovered(&l) {
			return true
		}
		inGrace := !l.Revoked && l.Away <= grace
		if !inGrace {
			lapsed = append(lapsed, l.ReceiverConfig)
		}
		return !inGrace
	})
	return lapsed
}

// shrink merges the newest receiver configs into the overflow entry until the registry fits into a setting. That entry
// combines their filters, guarantees and limits, and applies to every topic that may have a merged receiver config.
func (r *Registry) shrink() {
	for len(r.ReceiverConfigs) > 1 && len(JSON(r)) > registryBytesMax {
		last := r.ReceiverConfigs[len(r.ReceiverConfigs)-1]
		r.ReceiverConfigs = r.ReceiverConfigs[:len(r.ReceiverConfigs)-1]
		if r.overflow() == nil {
			r.ReceiverConfigs = slices.Insert(r.ReceiverConfigs, 0, Listed{ReceiverConfig: last.ReceiverConfig})
		}
		overflow := &r.ReceiverConfigs[0]
		*overflow = Listed{ReceiverConfig: ReceiverConfig{
			Topic:      overflowTopic,
			Filter:     overflow.Filter.widened(&last.Filter),
			Guarantees: overflow.Guarantees.with(last.Guarantees),
			Limits:     overflow.Limits.With(last.Limits),
		}}
		for i := range r.ReceiverConfigs {
			r.ReceiverConfigs[i].Partial = r.ReceiverConfigs[i].Partial || r.ReceiverConfigs[i].Topic == last.Topic
		}
	}

	if r.overflow() != nil {
		return
	}
	for i := range r.ReceiverConfigs {
		r.ReceiverConfigs[i].Partial = false
	}
}

// combined returns the plain config that stands for the whole registry.
func (r *Registry) combined() ReceiverConfig {
	plain := ReceiverConfig{Guarantees: r.Declared}
	for i, l := range r.ReceiverConfigs {
		if i == 0 {
			plain.Filter = l.Filter
		}
		plain.Filter = plain.Filter.widened(&l.Filter)
		if l.present() {
			plain.Guarantees = plain.Guarantees.with(l.Guarantees)
		}
	}
	if len(plain.Filter.Subjects)+len(plain.Filter.Headers) == 0 {
		plain.Filter = Filter{} // the form in which an empty filter is parsed, so that r.Keys matches later
	}
	return plain
}

// RegistrySettled reports whether UpdateRegistry has nothing to do, however much time passes, while the membership
// stays as it is.
func (s *Settings) RegistrySettled(members Membership) bool {
	r := s.Registry
	plain := s.PlainConfig()
	if r == nil || members.Plain || members.Unknown {
		return false
	}
	if r.Plain || r.Keys != plain.ID() || r.overflow() != nil {
		return false
	}

	listed := map[uint64]bool{}
	for _, l := range r.ReceiverConfigs {
		listed[l.ID()] = true
		if l.Away > 0 || l.Revoked {
			return false
		}
	}

	hasMember := map[uint64]bool{}
	for _, id := range members.ReceiverConfigs {
		hasMember[id] = true
	}
	return maps.Equal(hasMember, listed)
}
