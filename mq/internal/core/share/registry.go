package share

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// The receivers of a queue may have different filters and guarantees, and come and go during a deploy. A message must
// not be skipped merely because its receiver is restarting. So a receiver config stays in the Registry for a grace
// period after its last receiver has left. At a heartbeat, UpdateRegistry takes these steps:
//
//  1. It adds the member's receiver config.
//  2. It counts for how long each receiver config has had no member while other receivers ran.
//  3. It drops an absent one if its grace period is over or revoked, or if a running filter matches all that its filter
//     does.
//  4. If the registry is too large, it merges the newest entries into one overflow entry.

const (
	// overflowTopic is the Topic of the overflow entry, which stands for the receiver configs that do not fit into a
	// Registry.
	overflowTopic = "(others)"
	// registryBytesMax is the size at which a Registry is full. The caller of UpdateRegistry may still set its Cluster.
	registryBytesMax = SourcesBytesMax - 200
	// settleMillis is how long the coordinator leaves the keys as somebody else has set them. A receiver of an earlier
	// release sets them, reads them back, and only then joins.
	settleMillis = 10_000
	// graceSteps is the number of writes in which the coordinator counts off a grace period.
	graceSteps = 10
)

// Registry lists what the receivers of a queue ask for. The group's coordinator keeps it in KeyReceivers, and each
// leader combines it into its Settings.
//
// A plain member is one that sends no ReceiverConfig: a receiver of an earlier release, or another client. Its receiver
// config is "the keys": KeyFilter, KeyOrdered and the like. While there is no such member, the keys show the combined
// receiver configs.
type Registry struct {
	// Cluster is the id of the cluster that wrote the registry. See DeclaredTopics.
	Cluster         string   `json:"cluster"`
	ReceiverConfigs []Listed `json:"wishes"`
	// Declared are the guarantees of the last explicit declaration.
	Declared Guarantees `json:"declared,omitzero"`
	// Keys is the ID of the keys when the coordinator last saw them.
	Keys uint64 `json:"keys,string"`
	// Plain makes the keys count as a receiver config. Without a plain member that ends at the time SettleAt.
	Plain    bool  `json:"plain,omitempty"`
	SettleAt int64 `json:"settleAt,omitempty"`
}

// Listed is a receiver config in a Registry.
type Listed struct {
	ReceiverConfig
	// Away is for how many milliseconds other receivers had run without this one at the time CountedAt, or 0 if it is
	// present. Time in which no receiver runs does not count.
	Away      int64 `json:"awayMs,omitempty"`
	CountedAt int64 `json:"countedAt,omitempty"`
	// Revoked denies the period of grace to a receiver config that may still have had a receiver when the queue was
	// declared.
	Revoked bool `json:"revoked,omitempty"`
	// Partial says that other receiver configs for the topic may be in the overflow entry. See overflowTopic.
	Partial bool `json:"partial,omitempty"`
}

// ParseRegistry reads a value of KeyReceivers. It returns nil for an empty one.
func ParseRegistry(text string) (*Registry, error) {
	if strings.TrimSpace(text) == "" {
		return nil, nil
	}
	if len(text) > SourcesBytesMax {
		return nil, fmt.Errorf("%d bytes, want %d at most", len(text), SourcesBytesMax)
	}
	r := new(Registry)
	if err := json.Unmarshal([]byte(text), r); err != nil {
		return nil, err
	}
	for i := range r.ReceiverConfigs {
		if err := r.ReceiverConfigs[i].check(); err != nil {
			return nil, err
		}
	}
	return r, (&ReceiverConfig{Topic: "declared", Guarantees: r.Declared}).check()
}

// DeclaredTopics returns the value of KeyTopics, unless the group's configuration is a copy from another cluster that
// no receiver has used yet. Brokers leave such a queue alone, since its records and progress may still be arriving.
func DeclaredTopics(config map[string]string, cluster string) string {
	if !strings.HasPrefix(config[KeyReceivers], `{"cluster":`+strconv.Quote(cluster)) { // a broker may have 100,000 registries
		return ""
	}
	return config[KeyTopics]
}

// MoveRegistry changes a group's configuration so that what it declares in one cluster counts in another, which has all
// its records and its progress. It reports whether the group has declared anything in the first.
func MoveRegistry(config map[string]string, from, to string) bool {
	rest, ok := strings.CutPrefix(config[KeyReceivers], `{"cluster":`+strconv.Quote(from))
	if ok {
		config[KeyReceivers] = `{"cluster":` + strconv.Quote(to) + rest
	}
	return ok
}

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

// UpdateRegistry returns the registry after a heartbeat, and the keys to store with it. s.Registry may be nil only if
// own is not. own is nil for a member that is plain or leaves. lapsed lists the receiver configs whose messages no
// longer wait.
func (s *Settings) UpdateRegistry(now int64, own *ReceiverConfig, members Membership) (_ *Registry, keys ReceiverConfig, lapsed []ReceiverConfig) {
	keys = s.PlainConfig()
	r := Registry{Keys: keys.ID(), Plain: members.Used || !keys.SameSelection(&ReceiverConfig{})}
	if s.Registry != nil {
		r = *s.Registry
		r.ReceiverConfigs = slices.Clone(r.ReceiverConfigs)
	}
	if len(members.ReceiverConfigs) == 0 && !members.Plain { // an idle queue stays as its last receivers left it
		return &r, keys, nil
	}

	declares := own != nil && own.Declares
	if own != nil {
		r.add(Listed{ReceiverConfig: *own})
	}
	if declares {
		r.declare(own)
	}

	r.notePlain(now, keys, members, declares)
	r.noteAbsences(now, members, s.Grace)
	running := r.running()
	r.ReceiverConfigs = slices.DeleteFunc(r.ReceiverConfigs, func(l Listed) bool {
		plainMemberMatches := r.Plain && members.Plain && keys.Filter.includes(&l.Filter)
		othersMatch := plainMemberMatches ||
			slices.ContainsFunc(running, func(config ReceiverConfig) bool { return config.Topic == l.Topic && config.Filter.includes(&l.Filter) })
		inGrace := !l.Revoked && l.Away <= s.Grace
		if l.Away == 0 || (!othersMatch && inGrace) {
			return false
		}
		if !othersMatch {
			lapsed = append(lapsed, l.ReceiverConfig)
		}
		return true
	})

	r.shrink()
	if !r.Plain {
		keys = r.combined()
	}
	r.Keys = keys.ID()
	return &r, keys, lapsed
}

// add lists a receiver config unless it is there.
func (r *Registry) add(l Listed) {
	l.Declares, l.Partial = false, r.overflow() != nil
	if id := l.ID(); !slices.ContainsFunc(r.ReceiverConfigs, func(m Listed) bool { return m.ID() == id }) {
		r.ReceiverConfigs = append(r.ReceiverConfigs, l)
	}
}

// overflow returns the overflow entry, or nil. See overflowTopic.
func (r *Registry) overflow() *Listed {
	if len(r.ReceiverConfigs) > 0 && r.ReceiverConfigs[0].Topic == overflowTopic {
		return &r.ReceiverConfigs[0]
	}
	return nil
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
		*overflow = Listed{ReceiverConfig: ReceiverConfig{Topic: overflowTopic, Filter: overflow.Filter.widened(&last.Filter), Guarantees: overflow.with(last.Guarantees), Limits: overflow.With(last.Limits)}}
		for i := range r.ReceiverConfigs {
			r.ReceiverConfigs[i].Partial = r.ReceiverConfigs[i].Partial || r.ReceiverConfigs[i].Topic == last.Topic
		}
	}
	for i := 0; r.overflow() == nil && i < len(r.ReceiverConfigs); i++ {
		r.ReceiverConfigs[i].Partial = false
	}
}

// overflowHas reports whether the overflow entry asks for all that a receiver config does.
func (r *Registry) overflowHas(config *ReceiverConfig) bool {
	overflow := r.overflow()
	present := overflow != nil && overflow.Away == 0
	return present && overflow.Filter.includes(&config.Filter) && overflow.with(config.Guarantees) == overflow.Guarantees
}

// declare applies an explicit declaration. It leaves the receiver configs for the queue's other topics alone.
func (r *Registry) declare(own *ReceiverConfig) {
	r.Declared = own.Guarantees
	for i := range r.ReceiverConfigs {
		l := &r.ReceiverConfigs[i]
		l.Revoked = l.Revoked || l.Topic == own.Topic
	}
}

// notePlain decides whether the keys count. When they stop, their filter gets a period of grace like any other.
func (r *Registry) notePlain(now int64, keys ReceiverConfig, members Membership, declares bool) {
	switch changed := r.Keys != keys.ID(); {
	case members.Plain:
		r.Plain = true
		r.SettleAt = 0
	case !r.Plain && !changed:
	case declares && !members.Unknown:
		r.Plain = false
		r.SettleAt = 0
	case changed || r.SettleAt == 0 || r.SettleAt > now+settleMillis: // the clock may have been set back
		r.Plain = true
		r.SettleAt = now + settleMillis
	case now >= r.SettleAt && !members.Unknown:
		r.Plain = false
		r.SettleAt = 0
		for _, keys.Topic = range r.Topics() {
			r.add(Listed{ReceiverConfig: keys, Away: 1, CountedAt: now})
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
		hasMember[0] = len(unlisted) > 0
		topicIsRead[overflowTopic] = true
	}
	for i := range r.ReceiverConfigs {
		l := &r.ReceiverConfigs[i]
		l.CountedAt = min(l.CountedAt, now)
		switch elapsed := now - max(l.CountedAt, members.Since); {
		case hasMember[i]:
			*l = Listed{ReceiverConfig: l.ReceiverConfig, Partial: l.Partial}
		case !topicIsRead[l.Topic] && !l.Revoked:
		case l.Away == 0 && !members.Unknown:
			l.Away = 1
			l.CountedAt = now
		case l.Away > 0 && !members.Unknown && elapsed >= max(grace/graceSteps, 1):
			l.Away = l.Away + elapsed
			l.CountedAt = now
		}
	}
}

// running returns the receiver configs that are not away.
func (r *Registry) running() (out []ReceiverConfig) {
	for _, l := range r.ReceiverConfigs {
		if l.Away == 0 {
			out = append(out, l.ReceiverConfig)
		}
	}
	return out
}

// combined returns keys that stand for the whole registry.
func (r *Registry) combined() ReceiverConfig {
	keys := ReceiverConfig{Guarantees: r.Declared}
	for i, l := range r.ReceiverConfigs {
		if i == 0 {
			keys.Filter = l.Filter
		}
		keys.Filter = keys.Filter.widened(&l.Filter)
		if l.Away == 0 {
			keys.Guarantees = keys.with(l.Guarantees)
		}
	}
	if len(keys.Filter.Subjects)+len(keys.Filter.Headers) == 0 {
		keys.Filter = Filter{} // as it is read back
	}
	return keys
}

// Topics returns the topics of the receiver configs, sorted.
func (r *Registry) Topics() (topics []string) {
	for _, l := range r.ReceiverConfigs {
		if l.Topic != overflowTopic {
			topics = append(topics, l.Topic)
		}
	}
	slices.Sort(topics)
	return slices.Compact(topics)
}

// TopicsWith returns the next value of KeyTopics, given the last. A topic that exists stays declared after its last
// receiver config has ended, as when only plain members read it: otherwise retention would remove its unfinished
// records.
func (r *Registry) TopicsWith(declared string, exists func(topic string) bool) string {
	registered := strings.Join(r.Topics(), ",")
	kept := slices.DeleteFunc(slices.Collect(Sources(declared)), func(topic string) bool { return !exists(topic) })
	if all := JoinSources(append(kept, registered)...); all != AllSources {
		return all
	}
	return registered
}

// PlainConfig returns the receiver config of the plain members. The caller has not applied For.
func (s *Settings) PlainConfig() ReceiverConfig {
	return ReceiverConfig{Filter: s.Filter, Guarantees: s.guarantees()}
}

// Knows reports whether the group's configuration already has a receiver config's filter and guarantees, and limits at
// least as large. Other receivers would store larger ones under their own rights.
func (s *Settings) Knows(config *ReceiverConfig) bool {
	keys := s.PlainConfig()
	selects := config.SameSelection(&keys)
	limits := Limits{DeliveriesMax: int(s.DeliveriesMax), LockDuration: s.LockDuration}
	if s.DeliveriesMax == Unlimited {
		limits.DeliveriesMax = -1
	}
	if s.Registry != nil {
		selects = selects || s.Registry.overflowHas(config)
		for _, l := range s.Registry.ReceiverConfigs {
			selects, limits = selects || config.SameSelection(&l.ReceiverConfig), limits.With(l.Limits)
		}
	}
	return selects && limits.With(config.Limits) == limits
}

// Honors reports whether a receiver config is listed or in the overflow entry, and not away.
func (s *Settings) Honors(config *ReceiverConfig) bool {
	if s.Registry == nil {
		return false
	}
	return slices.ContainsFunc(s.Registry.running(), func(v ReceiverConfig) bool { return v.Topic == config.Topic && v.SameSelection(config) }) ||
		(s.Registry.overflowHas(config) && slices.ContainsFunc(s.For(config.Topic).receiverConfigs, func(l Listed) bool { return l.Topic == overflowTopic }))
}

// Agreement returns the Agreement for the receivers of a topic, without Levels and Now. letters is the group's topic of
// dead letters.
func (r *Registry) Agreement(topic string, keys ReceiverConfig, letters string) (a Agreement) {
	var receiverConfigs []ReceiverConfig
	for _, config := range r.running() {
		a.Limits = a.With(config.Limits)
		if config.DeadLetters == letters {
			a.DeadLetters = letters
		}
		if config.Topic == topic {
			receiverConfigs = append(receiverConfigs, config)
		}
	}

	if len(receiverConfigs) > 0 {
		declared := receiverConfigs[0]
		declared.Guarantees = declared.with(r.Declared)
		receiverConfigs = append(receiverConfigs, declared)
	}

	a.Plain = r.Plain
	if r.Plain && r.SettleAt == 0 {
		receiverConfigs = append(receiverConfigs, keys)
	}
	a.Differences = differences(receiverConfigs)
	return a
}

// For returns the settings for one topic, in which the configs of its receivers are combined.
func (s *Settings) For(topic string) *Settings {
	if s.Registry == nil {
		return s
	}
	out, keys, g := *s, s.PlainConfig(), s.Registry.Declared
	for _, l := range s.Registry.ReceiverConfigs {
		if l.reads(topic) {
			out.receiverConfigs = append(out.receiverConfigs, l)
		}
	}

	if overflow := s.Registry.overflow(); overflow != nil && (len(out.receiverConfigs) == 0 || slices.ContainsFunc(out.receiverConfigs, func(l Listed) bool { return l.Partial })) {
		out.receiverConfigs = append(out.receiverConfigs, *overflow)
	}
	if s.Registry.Plain || s.Registry.Keys != keys.ID() || len(out.receiverConfigs) == 0 {
		out.receiverConfigs = append(out.receiverConfigs, Listed{ReceiverConfig: keys})
	}

	for _, l := range out.receiverConfigs {
		out.configsHash = out.configsHash*31 + l.ID()
		if l.Away == 0 {
			g = g.with(l.Guarantees)
		}
	}
	out.Ordered = g.Ordered
	out.DurableLocks = g.DurableLocks
	out.DuplicateWindow = g.DuplicateWindow
	out.FixedWindow = g.FixedWindow
	return &out
}
