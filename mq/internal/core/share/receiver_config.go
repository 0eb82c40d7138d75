package share

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// The receivers of one queue may be configured differently, as during a deploy. Each sends its ReceiverConfig with its
// heartbeats. The group's coordinator combines them (registry.go), and responds with an Agreement.

// receiverConfigBytesMax bounds the text of a ReceiverConfig.
const receiverConfigBytesMax = filterBytesMax + 2<<10

// ReceiverConfig is what one receiver asks of its queue. Times are in milliseconds.
type ReceiverConfig struct {
	// Topic is the topic of priority 0. The receiver config holds for the topics of all priorities.
	Topic  string `json:"topic"`
	Filter Filter `json:"filter,omitzero"`
	Guarantees
	Limits
	// Declares makes a heartbeat an explicit declaration of the queue. It is never stored.
	Declares bool `json:"declares,omitempty"`
}

// Guarantees hold for a queue as soon as one receiver asks for them.
type Guarantees struct {
	Ordered         bool  `json:"orderByKey,omitempty"`
	DurableLocks    bool  `json:"durableLocks,omitempty"`
	DuplicateWindow int64 `json:"duplicateWindowMs,omitempty"`
	FixedWindow     bool  `json:"duplicateWindowFixed,omitempty"`
}

// with returns the guarantees that satisfy both. A sliding window detects every duplicate that a fixed one does.
func (g Guarantees) with(h Guarantees) Guarantees {
	window := max(g.DuplicateWindow, h.DuplicateWindow)
	gAllowsFixed := g.FixedWindow || g.DuplicateWindow == 0
	hAllowsFixed := h.FixedWindow || h.DuplicateWindow == 0
	fixed := window > 0 && gAllowsFixed && hAllowsFixed
	return Guarantees{g.Ordered || h.Ordered, g.DurableLocks || h.DurableLocks, window, fixed}
}

// Limits are the settings that receivers write themselves, under their own rights. A zero field asks for nothing.
type Limits struct {
	DeliveriesMax int    `json:"deliveriesMax,omitempty"` // negative: no limit
	LockDuration  int64  `json:"lockMs,omitempty"`
	DeadLetters   string `json:"deadLetters,omitempty"`
}

// With returns the larger of each number, and keeps l's dead letters.
func (l Limits) With(m Limits) Limits {
	if l.DeliveriesMax >= 0 && (m.DeliveriesMax < 0 || m.DeliveriesMax > l.DeliveriesMax) {
		l.DeliveriesMax = m.DeliveriesMax
	}
	l.LockDuration = max(l.LockDuration, m.LockDuration)
	return l
}

// BelowLimits reports whether the settings allow fewer deliveries or shorter locks than the limits ask for.
func (s *Settings) BelowLimits(l Limits) bool {
	lacksUnlimited := l.DeliveriesMax < 0 && s.DeliveriesMax < Unlimited
	return lacksUnlimited || int(s.DeliveriesMax) < l.DeliveriesMax || s.LockDuration < l.LockDuration
}

// Agreement is what the coordinator tells a receiver about its queue.
type Agreement struct {
	// Limits are those of all running receivers. DeadLetters is the group's topic, or empty if none of them names it.
	Limits
	// Plain reports a member without a receiver config, which may have overwritten the limits.
	Plain bool `json:"plain,omitempty"`
	// Unset reports that the settings which every receiver writes at its start have been deleted, or that a member
	// without a receiver config has lowered the limits.
	Unset bool `json:"unset,omitempty"`
	// KeepsFinished reports that the topic of some priority lacks KeyDeleteFinished.
	KeepsFinished bool `json:"keepsFinished,omitempty"`
	// Differences names the fields of QueueConfig about which the running receivers disagree.
	Differences string `json:"differences,omitempty"`
	// Levels is the number of priorities that have a topic.
	Levels int `json:"levels"`
	// Now is the coordinator's time.
	Now int64 `json:"now"`
	// Stamp, unless it is 0, lets the member replace its heartbeats by a Renewal. It stands for all that this response
	// depends on.
	Stamp uint64 `json:"stamp,omitempty,string"`
}

// JSON encodes a ReceiverConfig, an Agreement or a Registry.
func JSON[T ReceiverConfig | Agreement | Registry](v *T) string {
	var b strings.Builder
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	_ = e.Encode(v) // these types always encode
	return strings.TrimSpace(b.String())
}

// ParseReceiverConfig reads the value of wire.ReceiverConfigTag in a request. It ignores the fields of later releases.
func ParseReceiverConfig(b []byte) (*ReceiverConfig, error) {
	if len(b) > receiverConfigBytesMax {
		return nil, fmt.Errorf("%d bytes, want %d at most", len(b), receiverConfigBytesMax)
	}
	config := new(ReceiverConfig)
	if err := json.Unmarshal(b, config); err != nil {
		return nil, err
	}
	if config.Topic == overflowTopic {
		return nil, fmt.Errorf("%q is not the name of a topic", config.Topic)
	}
	return config, config.check()
}

func (w *ReceiverConfig) check() error {
	if w.Topic == "" || len(w.Topic) > 249 || strings.ContainsAny(w.Topic, ", *") {
		return fmt.Errorf("%.100q is not the name of a topic", w.Topic)
	}
	if w.DuplicateWindow < 0 || w.DuplicateWindow > waitMax || w.LockDuration < 0 {
		return errors.New("a duration is negative or too long")
	}
	_, err := w.Filter.Text()
	return err
}

// ID identifies a receiver config. It is never 0.
func (w ReceiverConfig) ID() uint64 {
	w.Declares = false
	h := fnv.New64a()
	_, _ = h.Write([]byte(JSON(&w)))
	return max(h.Sum64(), 1)
}

// SameSelection reports whether two receiver configs have the same filter and guarantees.
func (w *ReceiverConfig) SameSelection(as *ReceiverConfig) bool {
	return w.Guarantees == as.Guarantees && w.Filter.equal(&as.Filter)
}

// reads reports whether a topic is that of one of the receiver config's priorities.
func (w *ReceiverConfig) reads(topic string) bool {
	return w.Topic == topic || w.Topic == BaseTopic(topic)
}

// GroupSettings returns the group settings that express the receiver config's filter and guarantees.
func (w *ReceiverConfig) GroupSettings() map[string]string {
	filter, _ := w.Filter.Text() // a receiver config is checked when it is parsed
	return map[string]string{
		KeyFilter: filter, KeyOrdered: strconv.FormatBool(w.Ordered), KeyDurableLocks: strconv.FormatBool(w.DurableLocks),
		KeyDuplicateWindow: strconv.FormatInt(w.DuplicateWindow, 10), KeyFixedWindow: strconv.FormatBool(w.FixedWindow),
	}
}

func (f *Filter) equal(g *Filter) bool { return f.includes(g) && g.includes(f) }

// includes reports whether f is sure to match whatever g matches.
func (f *Filter) includes(g *Filter) bool {
	missing := func(pattern string) bool { return !slices.Contains(f.Subjects, pattern) }
	coversSubjects := len(f.Subjects) == 0 || (len(g.Subjects) > 0 && !slices.ContainsFunc(g.Subjects, missing))
	if !coversSubjects {
		return false
	}
	return len(f.Headers) == 0 || (maps.Equal(f.Headers, g.Headers) && f.AnyHeader == g.AnyHeader)
}

// widened returns a filter that matches at least what f or g matches.
func (f *Filter) widened(g *Filter) (out Filter) {
	switch {
	case f.includes(g):
		return *f
	case g.includes(f):
		return *g
	case len(f.Subjects) > 0 && len(g.Subjects) > 0:
		out.Subjects = slices.Compact(slices.Sorted(slices.Values(slices.Concat(f.Subjects, g.Subjects))))
	}
	if _, err := out.Text(); err != nil { // too long
		return Filter{}
	}
	return out
}

// differences names the fields of QueueConfig in which receiver configs differ.
func differences(receiverConfigs []ReceiverConfig) string {
	var names []string
	var set Limits // the first value that any receiver config has for each
	for i := range receiverConfigs {
		a, b := &receiverConfigs[0], &receiverConfigs[i]
		set = Limits{cmp.Or(set.DeliveriesMax, b.DeliveriesMax), cmp.Or(set.LockDuration, b.LockDuration), cmp.Or(set.DeadLetters, b.DeadLetters)}
		for name, differs := range map[string]bool{
			"Filter": !a.Filter.equal(&b.Filter), "OrderByKey": a.Ordered != b.Ordered, "DurableLocks": a.DurableLocks != b.DurableLocks,
			"DuplicateWindow": a.DuplicateWindow != b.DuplicateWindow || a.FixedWindow != b.FixedWindow,
			"DeliveriesMax":   b.DeliveriesMax != 0 && b.DeliveriesMax != set.DeliveriesMax, "LockDuration": b.LockDuration != 0 && b.LockDuration != set.LockDuration,
			"DeadLetters": b.DeadLetters != "" && b.DeadLetters != set.DeadLetters,
		} {
			if differs && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}
