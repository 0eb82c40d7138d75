package daemon

import (
	"context"
	"log/slog"
	"net"
	"os"
	"strconv"
	"strings"
	"time"
)

const (
	statusPeriod  = 2 * time.Second // how often the status is checked for changes
	notifyTimeout = time.Second     // bounds a write to a manager that does not read
)

// serviceManager is the connection to the service manager that started this process, such as systemd (sd_notify(3)).
// The methods of a nil manager do nothing.
type serviceManager struct {
	conn     net.Conn
	log      *slog.Logger
	watchdog bool          // the manager expects keep-alives
	period   time.Duration // between status checks and keep-alives
}

// findServiceManager looks for the manager's socket in $NOTIFY_SOCKET: a path, or @ and a name
// in Linux' abstract namespace.
func findServiceManager(log *slog.Logger) *serviceManager {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", socket)
	if err != nil {
		log.Warn("the service manager is not told when clients are served", "err", err)
		return nil
	}

	m := &serviceManager{conn: conn, log: log, period: statusPeriod}
	pid := os.Getenv("WATCHDOG_PID")
	forThisProcess := pid == "" || pid == strconv.Itoa(os.Getpid())
	if usec, err := strconv.ParseInt(os.Getenv("WATCHDOG_USEC"), 10, 64); err == nil && usec > 0 && forThisProcess {
		m.watchdog = true
		// Keep-alives go out at least twice within the watchdog's timeout.
		m.period = min(statusPeriod, max(time.Duration(usec)*time.Microsecond/2, time.Millisecond))
	}
	return m
}

// notify sends assignments, such as READY=1.
func (m *serviceManager) notify(assignments ...string) {
	if m == nil {
		return
	}
	_ = m.conn.SetWriteDeadline(time.Now().Add(notifyTimeout))
	if _, err := m.conn.Write([]byte(strings.Join(assignments, "\n"))); err != nil {
		m.log.Warn("the service manager could not be notified", "err", err, "told", assignments[0])
	}
}

// reportStatus sends the result of state whenever it changes, and keep-alives if the watchdog is on, until stop is
// called.
func (m *serviceManager) reportStatus(state func() string) (stop func()) {
	if m == nil {
		return func() {}
	}

	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		ticker := time.NewTicker(m.period)
		defer ticker.Stop()
		for lastSent := ""; ctx.Err() == nil; {
			if status := oneLine(state()); status != lastSent {
				lastSent = status
				m.notify("STATUS=" + status)
			}
			if m.watchdog {
				m.notify("WATCHDOG=1")
			}
			select {
			case <-ctx.Done():
			case <-ticker.C:
			}
		}
	}()
	return func() {
		cancel()
		<-ended
	}
}

// statusLine returns what the service manager shows of a service: the error of its health check, or else healthy.
func statusLine(health error, healthy string) string {
	if health != nil {
		return health.Error()
	}
	return healthy
}
