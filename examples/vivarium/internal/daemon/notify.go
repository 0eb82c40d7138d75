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
	statusPeriod  = 2 * time.Second // between two looks at what there is to tell
	notifyTimeout = time.Second     // for a manager that does not read
)

// manager is the service manager that has started this process and wants to hear how
// it is, as systemd does (sd_notify(3)). A nil one wants nothing.
type manager struct {
	conn     net.Conn
	log      *slog.Logger
	watchdog bool          // it takes silence for a hang
	period   time.Duration // between two signs of life
}

// findManager looks for the manager's socket in $NOTIFY_SOCKET: a path, or @ and a name
// in Linux' abstract namespace.
func findManager(log *slog.Logger) *manager {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", socket)
	if err != nil {
		log.Warn("the service manager is not told when clients are served", "err", err)
		return nil
	}
	m := &manager{conn: conn, log: log, period: statusPeriod}
	pid := os.Getenv("WATCHDOG_PID")
	if usec, err := strconv.ParseInt(os.Getenv("WATCHDOG_USEC"), 10, 64); err == nil && usec > 0 && (pid == "" || pid == strconv.Itoa(os.Getpid())) {
		m.watchdog, m.period = true, min(statusPeriod, max(time.Duration(usec)*time.Microsecond/2, time.Millisecond))
	}
	return m
}

// tell sends assignments, such as READY=1.
func (m *manager) tell(assignments ...string) {
	if m == nil {
		return
	}
	_ = m.conn.SetWriteDeadline(time.Now().Add(notifyTimeout))
	if _, err := m.conn.Write([]byte(strings.Join(assignments, "\n"))); err != nil {
		m.log.Warn("the service manager does not hear", "err", err, "told", assignments[0])
	}
}

// follow tells what state returns, whenever that is something new, and that the process
// lives, if the manager asked for it. It goes on until the caller calls stop.
func (m *manager) follow(state func() string) (stop func()) {
	if m == nil {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		ticker := time.NewTicker(m.period)
		defer ticker.Stop()
		for told := ""; ctx.Err() == nil; {
			if now := oneLine(state()); now != told {
				told = now
				m.tell("STATUS=" + now)
			}
			if m.watchdog {
				m.tell("WATCHDOG=1")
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
