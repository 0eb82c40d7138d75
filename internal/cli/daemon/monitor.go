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

	"github.com/vivarium-go/vivarium/mq"
)

// monitor serves metrics and health over HTTP. It listens before the service starts, so that a probe can tell a slow
// start from a dead process.
type monitor struct {
	address string // empty if -metrics is not given
	routes  atomic.Pointer[http.ServeMux]
	// probesOnly withholds the metrics and the probes' reasons, which name topics, groups and hosts.
	probesOnly bool
}

// newMonitor adds the flag -metrics.
func newMonitor(set *flag.FlagSet) *monitor {
	m := new(monitor)
	set.Func("metrics", "serve /metrics, /live, /health, /serving and /ready at `[HOST:]PORT`, without a password; a port alone is on 127.0.0.1", func(at string) (err error) {
		m.address, err = hostAndPort(at)
		return err
	})
	return m
}

// hostAndPort returns the address that a flag's value [HOST:]PORT means.
func hostAndPort(at string) (string, error) {
	host, port, err := net.SplitHostPort(at)
	if err != nil {
		host, port = "127.0.0.1", at
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return "", errors.New("want PORT or HOST:PORT")
	}
	return net.JoinHostPort(host, port), nil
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
		respondToProbe(w, nil)
	case routes == nil:
		respondToProbe(w, errors.New("starting"))
	case !m.probesOnly:
		routes.ServeHTTP(w, r)
	case r.URL.Path == "/health", r.URL.Path == "/serving", r.URL.Path == "/ready":
		routes.ServeHTTP(withoutBody{w}, r)
	default:
		http.Error(w, "a node with -secret-file serves only probes, unless it has -metrics-allow-insecure", http.StatusForbidden)
	}
}

// withoutBody passes on only a response's status and header.
type withoutBody struct{ http.ResponseWriter }

func (withoutBody) Write(body []byte) (int, error) { return len(body), nil }

// healthChecker is the health interface of a broker, a cluster or a node.
type healthChecker interface {
	Health() error
	HealthDetails() []string
	Ready(context.Context) error
}

// attach starts serving the metrics and health of a service that has started. The caller may add routes.
func (m *monitor) attach(s healthChecker, metrics http.Handler) *http.ServeMux {
	routes := http.NewServeMux()
	routes.Handle("/metrics", metrics)
	routes.HandleFunc("GET /health", func(w http.ResponseWriter, _ *http.Request) {
		respondToProbe(w, s.Health())
		for _, detail := range s.HealthDetails() {
			fmt.Fprintln(w, "warning:", detail)
		}
	})
	respondIfReady := func(w http.ResponseWriter, err error) {
		respondToProbe(w, err)
		if err != nil {
			return
		}
		if fault := s.Health(); fault != nil { // a gateway's fault leaves the broker ready
			fmt.Fprintln(w, "warning: /health fails:", fault)
		}
	}
	routes.HandleFunc("GET /serving", func(w http.ResponseWriter, r *http.Request) { respondIfReady(w, checkServing(r.Context(), s)) })
	routes.HandleFunc("GET /ready", func(w http.ResponseWriter, r *http.Request) { respondIfReady(w, checkReady(r.Context(), s)) })
	m.routes.Store(routes)
	return routes
}

// checkServing differs from checkReady only for a node, whose Ready also waits for the other nodes.
func checkServing(ctx context.Context, s healthChecker) error {
	if wrapper, ok := s.(withGateways); ok {
		s = wrapper.healthChecker
	}
	if node, ok := s.(*mq.Node); ok {
		return node.Serving()
	}
	return checkReady(ctx, s)
}

// checkReady is Ready without the waiting: with a cancelled context, Ready checks once.
func checkReady(ctx context.Context, s healthChecker) error {
	once, cancel := context.WithCancel(ctx)
	cancel()
	err := s.Ready(once)
	if both, ok := err.(interface{ Unwrap() []error }); ok {
		return both.Unwrap()[0] // drop the error of the cancelled context
	}
	return err
}

func respondToProbe(w http.ResponseWriter, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}
