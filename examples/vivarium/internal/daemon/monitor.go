package daemon

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync/atomic"
)

// monitor serves metrics and health over HTTP. It listens before the service starts, so that a probe can tell a slow start from a dead process.
type monitor struct {
	address string // empty: it serves nothing
	routes  atomic.Pointer[http.ServeMux]
}

// newMonitor adds the flag -metrics.
func newMonitor(set *flag.FlagSet) *monitor {
	m := new(monitor)
	set.Func("metrics", "serve /metrics, /health, /ready and /live at `[HOST:]PORT`, without a password; a port alone is on 127.0.0.1", func(at string) error {
		host, port, err := net.SplitHostPort(at)
		if err != nil {
			host, port = "127.0.0.1", at
		}
		if _, err := strconv.ParseUint(port, 10, 16); err != nil {
			return errors.New("want PORT or HOST:PORT")
		}
		m.address = net.JoinHostPort(host, port)
		return nil
	})
	return m
}

// listen serves until stop is called.
func (m *monitor) listen(log *slog.Logger) (stop func(), err error) {
	if m.address == "" {
		return func() {}, nil
	}
	l, err := net.Listen("tcp", m.address)
	if err != nil {
		return nil, fmt.Errorf("-metrics: %w", err)
	}
	h := serveHTTP(l, "metrics", m, log)
	return func() { _ = h.Close() }, nil
}

func (m *monitor) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch routes := m.routes.Load(); {
	case r.URL.Path == "/live":
		answerProbe(w, nil)
	case routes == nil:
		answerProbe(w, errors.New("starting"))
	default:
		routes.ServeHTTP(w, r)
	}
}

// checked is a broker, a cluster or a node.
type checked interface {
	Health() error
	HealthDetails() []string
	Ready(context.Context) error
}

// show begins to tell of a service that has started. The caller may add routes.
func (m *monitor) show(s checked, metrics http.Handler) *http.ServeMux {
	routes := http.NewServeMux()
	routes.Handle("/metrics", metrics)
	routes.HandleFunc("GET /health", func(w http.ResponseWriter, _ *http.Request) {
		answerProbe(w, s.Health())
		for _, detail := range s.HealthDetails() {
			fmt.Fprintln(w, "warning:", detail)
		}
	})
	routes.HandleFunc("GET /ready", func(w http.ResponseWriter, r *http.Request) {
		once, cancel := context.WithCancel(r.Context())
		cancel()
		err := s.Ready(once)
		if both, ok := err.(interface{ Unwrap() []error }); ok {
			err = both.Unwrap()[0] // without the context's
		}
		answerProbe(w, err)
	})
	m.routes.Store(routes)
	return routes
}

func answerProbe(w http.ResponseWriter, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}
