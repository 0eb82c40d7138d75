// Package loglimit keeps repeated lines from flooding a log. Every server, broker and client passes its logger through
// it. [OrDefault] gives a nil logger its meaning.
//
// Within a minute a logger writes the same line five times, and lines with the same message a hundred times (errors a
// thousand times). At the minute's end it writes the last line that it left out of each message, with the attribute
// omitted=N. Two lines are the same if they differ only in numbers that change with each attempt, such as ports and
// offsets. A line that names a command for the operator is left out only if it repeats. Debug lines, and those that are
// logged with [Exempt], always pass. A caller that wants only one line a minute asks a [Throttle] first.
package loglimit

import (
	"context"
	"hash/maphash"
	"log/slog"
	"strings"
	"sync"
	"time"
)

const (
	window = time.Minute
	// These bound the lines per window: identical lines, lines with the same message, and error lines with the same
	// message.
	sameMax, messageMax, errorMax = 5, 100, 1000
	// How many different lines and messages a window remembers. Further messages share one count.
	linesKept, messagesKept = 1 << 15, 256
	// A run of this many digits in an error or a remote address is a port, an offset or a time.
	volatileDigits = 4
	// commandPhrase begins every command in a line's attribute "cure", which tells the operator what to do.
	commandPhrase = "run vivarium "
)

type exemptKey struct{}

// Exempt returns a context whose lines are never left out. It is for changes of availability, which the caller already
// summarizes.
func Exempt(ctx context.Context) context.Context { return context.WithValue(ctx, exemptKey{}, true) }

// Wrap returns a logger that limits what it passes to log, and a function that writes the outstanding counts and must
// be called when the logger's owner ends. A logger that is limited already, or discards, is returned as it is.
func Wrap(log *slog.Logger) (_ *slog.Logger, stop func()) {
	if _, limited := log.Handler().(*handler); limited || log.Handler() == slog.DiscardHandler {
		return log, func() {}
	}
	l := &limiter{seed: maphash.MakeSeed()}
	return slog.New(&handler{next: log.Handler(), limiter: l}), l.stop
}

// handler is a slog.Handler in front of another. Those derived from it share its limiter.
type handler struct {
	*limiter
	next  slog.Handler
	scope uint64 // a hash of the attributes and groups that it was derived with
}

func (h *handler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.next.Enabled(ctx, level)
}

func (h *handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	scope := h.scope
	for _, a := range attrs {
		scope = h.hashAttr(scope, a)
	}
	return &handler{h.limiter, h.next.WithAttrs(attrs), scope}
}

func (h *handler) WithGroup(name string) slog.Handler {
	return &handler{h.limiter, h.next.WithGroup(name), h.hashAttr(h.scope, slog.String("", name))}
}

func (h *handler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level < slog.LevelInfo || ctx.Value(exemptKey{}) != nil {
		return h.next.Handle(ctx, r)
	}
	lineHash := h.hashAttr(h.scope, slog.String("", r.Message))
	advice := false
	r.Attrs(func(a slog.Attr) bool {
		lineHash = h.hashAttr(lineHash, a)
		advice = advice || (a.Key == "cure" && strings.Contains(a.Value.String(), commandPhrase))
		return true
	})

	pass, ended := h.admit(lineHash, advice, h.next, snapshot(r))
	reportOmitted(ended)
	if !pass {
		return nil
	}
	return h.next.Handle(ctx, r)
}

// snapshot returns a copy of r that may be written later. The caller may change a slice or a map once it has logged it,
// so such values become text.
func snapshot(r slog.Record) slog.Record {
	out := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	r.Attrs(func(a slog.Attr) bool {
		a.Value = a.Value.Resolve()
		if isMutable(a.Value) {
			a.Value = slog.StringValue(a.Value.String())
		}
		out.AddAttrs(a)
		return true
	})
	return out
}

// isMutable reports whether a value may refer to memory that its owner changes. Errors count as immutable.
func isMutable(v slog.Value) bool {
	if v.Kind() != slog.KindAny {
		return v.Kind() == slog.KindGroup
	}
	_, isError := v.Any().(error)
	return !isError
}

// stableText returns an attribute's value without the parts that differ between repetitions of a line.
func stableText(a slog.Attr) string {
	isTime := a.Value.Kind() == slog.KindDuration || a.Value.Kind() == slog.KindTime
	if isTime || a.Key == "offset" || a.Key == "stack" {
		return ""
	}
	text := a.Value.Resolve().String()
	if a.Key == "err" || a.Key == "remote" {
		return withoutLongNumbers(text)
	}
	return text
}

// hashAttr adds an attribute to the hash that identifies a line.
func (l *limiter) hashAttr(hash uint64, a slog.Attr) uint64 {
	return maphash.Comparable(l.seed, struct {
		hash      uint64
		key, text string
	}{hash, a.Key, stableText(a)})
}

func withoutLongNumbers(text string) string {
	out := make([]byte, 0, len(text))
	digits := 0
	for _, c := range []byte(text + " ") { // the blank ends a number at the end of the text
		if '0' <= c && c <= '9' {
			digits++
		} else if digits >= volatileDigits {
			out = out[:len(out)-digits]
			digits = 0
		} else {
			digits = 0
		}
		out = append(out, c)
	}
	return string(out)
}

// limiter counts the lines of the current window. It has a timer only while omitted lines are unreported.
type limiter struct {
	seed    maphash.Seed
	reports sync.WaitGroup // the timer, until it is stopped or has written

	mu         sync.Mutex
	began      time.Time
	lines      map[uint64]uint8 // how often each line has passed, by its hash; nil between windows
	messages   map[string]*messageCount
	unreported []*messageCount // the messages that have omitted lines, in the order of their first omission
	timer      *time.Timer
	stopped    bool
}

// messageCount counts the lines of one message.
type messageCount struct {
	passed, omitted int
	lastOmitted     slog.Record
	to              slog.Handler // where lastOmitted would have gone
}

// admit reports whether the line with the given hash is written. advice says that the line names a command for the
// operator. If a window has just ended, admit also returns that window's messages with omitted lines.
func (l *limiter) admit(line uint64, advice bool, to slog.Handler, r slog.Record) (pass bool, ended []*messageCount) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if l.lines == nil || now.Sub(l.began) >= window {
		ended = l.endWindowLocked()
		l.began = now
		l.lines = map[uint64]uint8{}
		l.messages = map[string]*messageCount{}
	}

	m := l.countOfLocked(r.Message)
	most := messageMax
	if r.Level >= slog.LevelError {
		most = errorMax
	}
	if seen := l.lines[line]; seen < sameMax && (advice || m.passed < most) {
		m.passed++
		if seen > 0 || len(l.lines) < linesKept {
			l.lines[line]++
		}
		return true, ended
	}

	m.omitted++
	if m.omitted == 1 {
		l.unreported = append(l.unreported, m)
	}
	m.lastOmitted = r
	m.to = to
	if l.timer == nil && !l.stopped {
		l.reports.Add(1)
		l.timer = time.AfterFunc(window-now.Sub(l.began), func() {
			defer l.reports.Done()
			l.flush()
		})
	}
	return false, ended
}

// countOfLocked returns a message's count in this window. Messages beyond messagesKept share the count of "".
func (l *limiter) countOfLocked(message string) *messageCount {
	if l.messages[message] == nil && len(l.messages) >= messagesKept {
		message = ""
	}
	if l.messages[message] == nil {
		l.messages[message] = &messageCount{}
	}
	return l.messages[message]
}

// endWindowLocked forgets the window, and returns its messages with omitted lines.
func (l *limiter) endWindowLocked() []*messageCount {
	if l.timer != nil && l.timer.Stop() {
		l.reports.Done()
	}
	unreported := l.unreported
	l.lines = nil
	l.messages = nil
	l.unreported = nil
	l.timer = nil
	return unreported
}

// flush ends the window, and logs how many lines it has omitted.
func (l *limiter) flush() {
	l.mu.Lock()
	unreported := l.endWindowLocked()
	l.mu.Unlock()
	reportOmitted(unreported)
}

func (l *limiter) stop() {
	l.mu.Lock()
	l.stopped = true
	l.mu.Unlock()

	l.flush()
	l.reports.Wait()
}

func reportOmitted(unreported []*messageCount) {
	for _, m := range unreported {
		m.lastOmitted.Time = time.Now()
		m.lastOmitted.AddAttrs(slog.Int("omitted", m.omitted))
		_ = m.to.Handle(context.Background(), m.lastOmitted) // slog.Logger ignores this error too
	}
}
