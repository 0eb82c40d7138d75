package topicplan

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// role is what a topic is to a queue. The package's comment has the table.
type role uint8

const (
	undecided role = iota // it depends on whether the topic has had records
	sharedTopic
	unusedTopic
	awaitingTopic
	idleTopic
	deletingTopic
	unfitTopic
)

// role returns the role of the topic of a priority. Its settings must be read or hidden.
func (p *Plan) role(level int) role {
	t := &p.topics[level]
	s := t.settings
	hasOwnName := p.hasOwnName()
	switch {
	case p.act == keepingLetters || p.queue.Kind.isBare():
		return unfitTopic
	case p.isSharedAnyway(level), t.isHidden && p.readsOthersLetters(level):
		return sharedTopic
	case t.isHidden || !p.brokers.Vivarium:
		return unfitTopic
	case s.DeleteFinished == On:
		return deletingTopic
	case !s.Deletes:
		return unfitTopic
	case !hasOwnName && s.HoldsLetters:
		return sharedTopic
	case !hasOwnName && level == 0 && s.mayAwaitWorker():
		return sharedTopic
	case hasOwnName && s.mayAwaitWorker() && s.Retention == OwnNone:
		return awaitingTopic
	case s.isForJobsOf(p.queue.Name):
		return idleTopic
	case s.Retention.isOwn() || t.hadRecords == yes:
		return sharedTopic
	case t.hadRecords == no:
		return unusedTopic
	}
	return undecided
}

// hasOwnName reports whether the queue's topic has the queue's name.
func (p *Plan) hasOwnName() bool { return p.queue.Name == p.queue.Topics[0] }

// isSharedAnyway reports whether a topic is shared whatever its settings are.
func (p *Plan) isSharedAnyway(level int) bool {
	return p.queue.Kind == Events || (level > 0 && p.role(0) == sharedTopic)
}

// readsOthersLetters reports whether a topic's name says that it holds another queue's dead letters.
func (p *Plan) readsOthersLetters(level int) bool {
	unset := func(string) string { return "" }
	return p.brokers.Vivarium && !p.hasOwnName() && share.HoldsLetters(p.topics[level].name, unset)
}

// CreatesShared reports whether the topic of a priority is created as one of events.
func (p *Plan) CreatesShared(level int) bool {
	if p.act == keepingLetters || p.queue.Kind.isBare() {
		return false
	}
	return p.isSharedAnyway(level) || p.readsOthersLetters(level)
}

// InitialSettings returns the settings with which the topic of a priority is created.
func (p *Plan) InitialSettings(level int) []Change {
	if p.CreatesShared(level) {
		return p.sharedSettings(level)
	}
	settings := slices.Clone(p.further)
	if p.brokers.Vivarium {
		settings = append(settings, Change{share.KeyOwned, "true"})
	}
	if p.queue.Kind.isBare() {
		return settings
	}

	settings = append(settings, KeepForEver()...)
	switch {
	case !p.brokers.Vivarium || p.act == keepingLetters:
		return settings
	case p.hasOwnName():
		return withMark(settings, awaitsWorker)
	}
	return append(settings, Change{share.KeyDeleteFinished, "true"}) // or the topic would seem to await the queue of its name
}

// withMark adds a value of share.KeyRole to some changes.
func withMark(changes []Change, mark Mark) []Change {
	return append(changes, Change{share.KeyRole, string(mark)})
}

// sharedSettings returns the settings of a new topic of events. A client that may only create topics gets them too.
func (p *Plan) sharedSettings(level int) []Change {
	settings := []Change{{KeyPolicy, PolicyDelete}}
	if !p.brokers.Vivarium {
		return settings
	}
	settings = append(settings, Change{KeySize, Unlimited}, Change{share.KeyKeepUnfinished, "true"})
	if name := p.topics[level].name; level == 0 && share.BaseTopic(name) != name {
		settings = append(settings, Change{share.KeyOwned, "false"}) // see share.StandsAlone
	}
	return settings
}
