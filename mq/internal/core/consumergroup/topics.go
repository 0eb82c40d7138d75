package consumergroup

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"regexp"
	"regexp/syntax"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
)

// Members subscribe to topics by name or by regular expression. This file counts a group's subscriptions, resolves the
// expressions, and raises the group's epoch when a subscribed topic is created, deleted or given more partitions.

// pattern is a regular expression that members subscribe to.
type pattern struct {
	re      *regexp.Regexp
	members int
	// topics holds the matching topic names, sorted. changedAt is when that list last changed; 0: not resolved yet.
	topics    []string
	changedAt int64
}

// compile compiles a regular expression that has to match whole names, in RE2's syntax as in Kafka.
func compile(expr string) (*regexp.Regexp, error) {
	parsed, err := syntax.Parse(expr, syntax.Perl) // parse it unanchored, so that an error quotes the client's own text
	if err != nil {
		return nil, err
	}
	if n := expandedSize(parsed); n > patternSizeMax {
		return nil, fmt.Errorf("it has %d elements with its repetitions written out, want %d at most", n, patternSizeMax)
	}
	return regexp.Compile(`\A(?:` + expr + `)\z`)
}

// patternSizeMax bounds expandedSize, and so the memory and time that a regular expression takes: a few kilobytes could
// compile to a hundred megabytes.
const patternSizeMax = 50_000

// expandedSize is about how many instructions a regular expression compiles to.
func expandedSize(re *syntax.Regexp) int {
	n := 1
	if re.Op == syntax.OpLiteral {
		n = len(re.Rune)
	}
	for _, sub := range re.Sub {
		n += expandedSize(sub)
	}
	if re.Op == syntax.OpRepeat {
		n *= max(re.Min, re.Max, 1)
	}
	return n
}

// countSubscription adds a profile to the group's counts of subscriptions if n is 1, and removes it if n is -1. A
// profile is what a member has sent about itself, including its subscription.
func (g *Group) countSubscription(p *profile, n int) {
	if p.classic() {
		g.classicMembers += n
	}
	if p.forcesFallback() { // its assignors send our own clients back to the classic protocol
		g.forcingFallback += n
	}
	g.metadataBytes += int64(n) * (int64(len(p.regex)) + classicgroup.ProtocolBytes(p.protocols))
	for _, t := range p.topics {
		g.metadataBytes += int64(n * len(t))
		g.subscribersByTopic[t] += n
		if g.subscribersByTopic[t] == 0 {
			delete(g.subscribersByTopic, t)
		}
	}

	if p.regex == "" {
		return
	}
	pat := g.patterns[p.regex]
	if pat == nil {
		pat = g.addPattern(p.regex)
	}
	pat.members += n
	if pat.members == 0 {
		delete(g.patterns, p.regex)
		g.markUnsaved(keyRegex, p.regex) // the expression's record in the log is out of date
	}
}

// addPattern adds a regular expression that has no members yet.
func (g *Group) addPattern(expr string) *pattern {
	re, err := compile(expr)
	if err != nil { // another release accepted and stored this expression; let it match nothing
		re = regexp.MustCompile(`[^\x00-\x{10FFFF}]`)
	}
	pat := &pattern{re: re}
	g.patterns[expr] = pat
	if g.topics != nil { // a group that was just loaded knows no topics until setTopics
		g.resolve(expr, pat, g.topics.TopicNames())
	}
	return pat
}

// resolve finds the topics that a regular expression matches.
func (g *Group) resolve(expr string, pat *pattern, names []string) {
	var topics []string
	for _, name := range names {
		if pat.re.MatchString(name) {
			topics = append(topics, name)
		}
	}
	if pat.changedAt == 0 || !slices.Equal(topics, pat.topics) {
		pat.topics = topics
		pat.changedAt = max(g.now, 1)
		g.markUnsaved(keyRegex, expr)
	}
}

// hashTopics returns a hash of the subscribed topics' names, ids and partition counts.
func (g *Group) hashTopics() int64 {
	if g.topics == nil {
		return g.topicsHash
	}
	sum := uint64(0)
	add := func(name string) {
		id, n, ok := g.topics.Topic(name)
		if !ok {
			return
		}
		// With a weaker hash, such as FNV, the changes of two topics that grow at once often cancel out in the sum.
		h := sha256.Sum256(append(binary.BigEndian.AppendUint32(id[:], uint32(n)), name...))
		sum += binary.BigEndian.Uint64(h[:])
	}

	for name := range g.subscribersByTopic {
		add(name)
	}
	for _, p := range g.patterns {
		for _, name := range p.topics {
			add(name)
		}
	}
	return int64(sum)
}

// setTopics updates the cluster's topics, and bumps the epoch if a subscribed topic has changed. names returns the
// names of all topics.
func (g *Group) setTopics(topics Topics, names func() []string) {
	justLoaded := g.topics == nil
	g.topics = topics
	for _, expr := range slices.Sorted(maps.Keys(g.patterns)) {
		g.resolve(expr, g.patterns[expr], names())
	}
	if len(g.sortedMembers) > 0 && g.targetOutdated(justLoaded) {
		g.bumpEpoch()
	}
	g.scheduleTick(g.assignAt) // the earliest time at which the assignor may run again
}

// targetOutdated reports whether the target assignment (KIP-848) must be computed again: the subscribed topics have
// changed, or the previous coordinator has saved only a part of it.
func (g *Group) targetOutdated(justLoaded bool) bool {
	return g.hashTopics() != g.topicsHash || (justLoaded && g.targetIncomplete())
}

// eachSubscribedTopic calls fn with the name of each topic that a profile subscribes to. A name may be repeated.
func (g *Group) eachSubscribedTopic(p *profile, fn func(name string)) {
	for _, name := range p.topics {
		fn(name)
	}
	if pat := g.patterns[p.regex]; pat != nil {
		for _, name := range pat.topics {
			fn(name)
		}
	}
}

// trimTarget removes unsubscribed topics from a member's target at once, because the next assignment may be postponed.
func (g *Group) trimTarget(m *member) {
	if len(m.target) == 0 || g.topics == nil {
		return
	}
	ids := map[zklayout.ID]bool{}
	g.eachSubscribedTopic(&m.profile, func(name string) {
		if id, _, ok := g.topics.Topic(name); ok {
			ids[id] = true
		}
	})
	left := slices.DeleteFunc(slices.Clone(m.target), func(p Partition) bool { return !ids[p.Topic] })
	if len(left) < len(m.target) {
		m.target = left
		m.targetTrimmed = true
		g.markUnsaved(keyTarget, m.id)
	}
}
