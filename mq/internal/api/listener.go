package api

import (
	"context"
	"crypto/tls"
	"log/slog"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/quota"
	"github.com/vivarium-go/vivarium/mq/internal/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/tlsconn"
)

// Listener says how the clients of one address are served.
type Listener struct {
	// Name: its clients are told the addresses of listeners of that name.
	Name string
	// TLS and SASL are nil without them. Rules count without SASL only.
	TLS   *tls.Config
	SASL  *sasl.Server
	Rules tlsconn.Rules
	// Unmetered exempts it from Config.ConnectionRate.
	Unmetered bool
}

// authenticates says that a connection is a stranger's at first.
func (l *Listener) authenticates() bool { return l.TLS != nil || l.SASL != nil }

// authenticated takes a connection from the strangers.
func (s *Server) authenticated(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.forgetStrangerLocked(c)
}

func (s *Server) forgetStrangerLocked(c *conn) {
	if c.stranger != nil {
		s.mu.strangers.Remove(c.stranger)
		c.stranger = nil
	}
}

// evictLocked closes the oldest connection that has not authenticated, if it was opened before a round of the janitor; false if there is none.
func (s *Server) evictLocked(before int64, why string) bool {
	oldest := s.mu.strangers.Front()
	if oldest == nil || oldest.Value.(*conn).opened >= before {
		return false
	}
	c := oldest.Value.(*conn)
	s.forgetStrangerLocked(c)
	s.connLog.log(slog.LevelWarn, "connection closed", "remote", c.remote, "reason", why)
	c.close()
	return true
}

// sleep waits, but not beyond the server's end.
func (s *Server) sleep(d time.Duration) {
	if d <= 0 {
		return
	}
	select {
	case <-time.After(d):
	case <-s.ctx.Done():
	}
}

// A sparseLog takes so many lines at once, and after them one in so many seconds.
const (
	logBurst   = 50
	logSeconds = 10
)

// sparseLog is for lines that clients can cause at will. The next line that it takes says how many it has left out.
type sparseLog struct {
	logger *slog.Logger
	clock  func() float64

	mu      sync.Mutex
	bucket  quota.Bucket
	omitted int
}

func (l *sparseLog) log(level slog.Level, message string, args ...any) {
	if !l.logger.Enabled(context.Background(), level) {
		return
	}
	l.mu.Lock()
	if tried := l.bucket; tried.Use(l.clock(), logSeconds, 1, logBurst*logSeconds) == 0 {
		l.bucket = tried
	} else {
		l.omitted++
		l.mu.Unlock()
		return
	}
	if l.omitted > 0 {
		args, l.omitted = append(args, "lines left out", l.omitted), 0
	}
	l.mu.Unlock()
	l.logger.Log(context.Background(), level, message, args...)
}
