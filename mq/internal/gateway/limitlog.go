package gateway

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/promtext"
)

// UnreadLimit names the time for which each gateway lets a client leave its output unread.
const UnreadLimit = "seconds for a client to read"

// LimitLog shows an operator the limits that clients reach, in the log and the metrics. It is safe for concurrent use.
type LimitLog struct {
	protocol string
	log      *slog.Logger
	warnings loglimit.Throttle // by the limit's name

	mu struct {
		sync.Mutex
		times map[string]int64 // by the limit's name
	}
}

// NewLimitLog returns the LimitLog of a gateway. protocol is a name such as "MQTT".
func NewLimitLog(protocol string, log *slog.Logger) *LimitLog {
	l := &LimitLog{protocol: protocol, log: log}
	l.mu.times = map[string]int64{}
	return l
}

// Reached counts that a limit has refused or delayed a user, and warns once a minute. limit is a constant: the name of
// the Config's field if there is one. details are further attributes of the warning, and may replace the default
// attribute "cure", which tells the operator what to do.
func (l *LimitLog) Reached(limit string, value int, user string, details ...any) {
	l.mu.Lock()
	l.mu.times[limit]++
	times := l.mu.times[limit]
	l.mu.Unlock()

	if l.warnings.DueFor(limit) {
		attrs := []any{"limit", limit, "value", value, "user", fmt.Sprintf("%.256s", user), "times", times}
		if !slices.Contains(details, any("cure")) {
			details = append(details, "cure", cureOfLimit(limit))
		}
		l.log.Warn("the "+l.protocol+" gateway has reached a limit", append(attrs, details...)...)
	}
}

// Metrics returns a counter for each limit that has been reached.
func (l *LimitLog) Metrics() (metrics []Metric) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, limit := range slices.Sorted(maps.Keys(l.mu.times)) {
		m := Counter("limit_reached_total", l.mu.times[limit], "Times that a limit has refused or delayed a client.")
		m.labels = promtext.NoLabels.With("limit", limit)
		metrics = append(metrics, m)
	}
	return metrics
}
