package share

import (
	"regexp"
	"strconv"
	"strings"
)

// Keys of a group's configuration that clients name too. Those that begin with "queue." are not Kafka's.
const (
	KeyReset           = "share.auto.offset.reset"
	KeyDeliveriesMax   = "share.delivery.count.limit"
	KeyIsolation       = "share.isolation.level"
	KeyLockDuration    = "share.record.lock.duration.ms"
	KeyRenew           = "share.renew.acknowledge.enable"
	KeyLetterTopic     = "errors.deadletterqueue.topic.name"
	KeyLetterCopy      = "errors.deadletterqueue.copy.record.enable"
	KeyDeadLetters     = "queue.dead.letters"
	KeyDuplicateWindow = "queue.duplicate.window.ms"
	KeyDurableLocks    = "queue.durable.locks"
	KeyFilter          = "queue.filter"
	KeyOrdered         = "queue.order.by.key"
)

// PriorityInfix stands between a queue's topic and the level in the name of the topic of a higher priority.
const PriorityInfix = ".priority"

// KeyTakesLetters is the configuration by which a topic agrees to take dead letters.
const KeyTakesLetters = "errors.deadletterqueue.group.enable"

// KeyLetterPrefix is the configuration of brokers that says what the names of such topics begin with.
const KeyLetterPrefix = "errors.deadletterqueue.topic.name.prefix"

// Settings are what a group's configuration comes to. Times are in milliseconds.
type Settings struct {
	Start           Start
	Committed       bool
	DeliveriesMax   int16
	LockDuration    int64
	LocksMax        int
	Renew           bool
	DurableLocks    bool
	DeadLetters     string   // the topic; empty: records are given up without a letter
	LetterCopies    bool     // a letter has the record's key, value and headers
	LetterPrefix    string   // what the topic's name must begin with
	LetterCreates   bool     // the topic is created if it is missing
	LettersFrom     string   // KeyLettersFrom
	LetterTopics    []string // what the function LetterTopics returns
	Filter          Filter
	Ordered         bool
	DuplicateWindow int64
}

// LetterTopics returns the dead-letter topics that a group's configuration names. It includes the one that
// KeyDeadLetters overrides, which takes over as soon as that key is removed.
func LetterTopics(value func(key string) string) (topics []string) {
	for _, key := range []string{KeyDeadLetters, KeyLetterTopic} {
		if topic := strings.TrimSpace(value(key)); topic != "" {
			topics = append(topics, topic)
		}
	}
	return topics
}

// Start is where a group begins in a partition: at Latest, at Earliest, or so many milliseconds ago.
type Start int64

// They are what ListOffsets calls them.
const (
	Latest   Start = -1
	Earliest Start = -2
)

var isoDuration = regexp.MustCompile(`^by_duration:(?i)\+?P(?:(\d{1,9})D)?(?:T(?:(\d{1,9})H)?(?:(\d{1,9})M)?(?:(\d{1,12}(?:\.\d{0,9})?)S)?)?$`)

// ParseStart reads a value of KeyReset: earliest, latest, or by_duration: and a duration of ISO 8601 such as P1DT12H.
func ParseStart(text string) (Start, bool) {
	switch text {
	case "latest":
		return Latest, true
	case "earliest":
		return Earliest, true
	}
	m := isoDuration.FindStringSubmatch(text)
	if m == nil || strings.ContainsAny(text[len(text)-1:], "PpTt") {
		return 0, false
	}
	seconds := 0.0
	for i, unit := range []float64{86400, 3600, 60, 1} {
		n, _ := strconv.ParseFloat(m[i+1], 64)
		seconds += n * unit
	}
	return Start(seconds * 1000), true
}
