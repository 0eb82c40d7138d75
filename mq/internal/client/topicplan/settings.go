package topicplan

import (
	"net/url"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// The keys and values of Kafka's topic settings that decide when records are deleted.
const (
	KeyPolicy    = "cleanup.policy"
	KeyRetention = "retention.ms"
	KeySize      = "retention.bytes"

	PolicyDelete  = "delete"
	PolicyCompact = "compact"
	Unlimited     = "-1"
)

// Limit is the state of a topic's KeyRetention or KeySize.
type Limit uint8

const (
	// NoLimitYet is unlimited only because the brokers were given no limit. A later start may give one.
	NoLimitYet Limit = iota
	// InheritedNone is unlimited by the brokers' settings.
	InheritedNone
	// InheritedLimit is a limit of the brokers.
	InheritedLimit
	// OwnNone is unlimited by the topic's own setting.
	OwnNone
	// OwnLimit is a limit of the topic. Only an operator sets one.
	OwnLimit
)

func (l Limit) isOwn() bool { return l == OwnNone || l == OwnLimit }

// Switch is the state of a boolean setting on a topic.
type Switch uint8

// The states of a Switch.
const (
	Unset Switch = iota
	On
	Off
)

// Mark is a value of share.KeyRole.
type Mark string

const (
	// unmarked is any topic whose other settings show its role.
	unmarked Mark = ""
	// awaitsWorker says that the queue of the topic's name has turned the retention off, and not an operator.
	awaitsWorker Mark = share.RoleAwaitsWorker
)

const releasedPrefix = "released-by:"

// releasedBy says that the topic was one of jobs until the queue of that name was deleted.
func releasedBy(queue string) Mark { return Mark(releasedPrefix + url.PathEscape(queue)) }

// Settings are those settings of a topic that decide when its records are deleted, and who may change that.
type Settings struct {
	Retention, Size Limit
	// Deletes and Compacts are the parts of KeyPolicy. OwnPolicy says that the topic does not inherit it.
	Deletes, Compacts, OwnPolicy bool
	DeleteFinished, Owned        Switch
	KeepsUnfinished              bool
	Mark                         Mark
	// HoldsLetters is share.HoldsLetters.
	HoldsLetters bool
}

// Change sets one of a topic's settings. An empty Value removes the setting.
type Change struct{ Key, Value string }

// KeepForEver returns the settings that turn the retention and the compaction of a new topic off.
func KeepForEver() []Change {
	return []Change{{KeyPolicy, PolicyDelete}, {KeyRetention, Unlimited}, {KeySize, Unlimited}}
}

// with returns the settings after some changes of a plan.
func (s Settings) with(changes []Change) Settings {
	for _, c := range changes {
		switch c.Key {
		case KeyPolicy:
			s.Deletes = true
			s.Compacts = false
			s.OwnPolicy = true
		case KeyRetention:
			s.Retention = limitOf(c.Value)
		case KeySize:
			s.Size = limitOf(c.Value)
		case share.KeyDeleteFinished:
			s.DeleteFinished = switchOf(c.Value)
		case share.KeyOwned:
			s.Owned = switchOf(c.Value)
		case share.KeyKeepUnfinished:
			s.KeepsUnfinished = switchOf(c.Value) == On
		case share.KeyRole:
			s.Mark = Mark(c.Value)
		}
	}
	return s
}

func limitOf(value string) Limit {
	if value == Unlimited {
		return OwnNone
	}
	return InheritedLimit // a plan sets no limit, so the setting was removed
}

func switchOf(value string) Switch {
	switch value {
	case "true":
		return On
	case "false":
		return Off
	}
	return Unset
}

// CreatedForJobs reports whether a job queue has created the topic. Only such a queue gives a topic these settings
// together, apart from topics of dead letters.
func (s Settings) CreatedForJobs() bool {
	return s.Owned == On && s.OwnPolicy && s.Size.isOwn() && !s.HoldsLetters
}

// keepsAll is share.KeepsAll.
func (s Settings) keepsAll() bool { return s.DeleteFinished != On && s.Retention == OwnNone }

func (s Settings) stamp() share.TopicStamp {
	return share.TopicStamp{KeepsAll: s.keepsAll(), Mark: string(s.Mark)}
}

// mayAwaitWorker reports whether the topic may have the jobs of the queue of its name, which has only sent so far. A
// job queue of another name declares itself when it sends.
func (s Settings) mayAwaitWorker() bool {
	if s.DeleteFinished == On || s.isReleased() {
		return false
	}
	return s.Mark == awaitsWorker || (s.CreatedForJobs() && s.Retention.isOwn())
}

// isReleased reports whether the topic is as a deletion has left it. An operator may since have asked for its history.
func (s Settings) isReleased() bool {
	keepsHistory := s.DeleteFinished != Unset || (s.Retention == OwnNone && !s.HoldsLetters)
	return strings.HasPrefix(string(s.Mark), releasedPrefix) && !keepsHistory
}

// isForJobsOf reports whether a job queue may make the topic delete, although it has had records. A topic that no job
// queue has created is for the jobs of the queue that has released it, and keeps its history from any other.
func (s Settings) isForJobsOf(queue string) bool {
	return s.CreatedForJobs() || s.Mark == awaitsWorker || (s.isReleased() && s.Mark == releasedBy(queue))
}

// mayEndCompaction reports whether the topic inherits compaction, and deletes records anyway. On a topic that only
// compacts, the policy delete would put a retention into effect.
func (s Settings) mayEndCompaction() bool {
	if !s.Compacts || s.OwnPolicy {
		return false
	}
	deletesOnlyFinished := s.DeleteFinished == On && s.Retention != OwnLimit && s.Size != OwnLimit
	return s.Deletes || deletesOnlyFinished
}
