package daemon

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/zk"
)

const (
	adminPort    = 8080 // as Apache ZooKeeper's
	metricsPort  = 7000
	httpTimeout  = 10 * time.Second
	headerKBytes = 16
)

// serveAdmin serves the AdminServer and the metrics on the ports that zoo.cfg names, until stop is called. As in Apache
// ZooKeeper, a taken AdminServer port is fatal only to a standalone server whose file names the port.
func serveAdmin(ctx context.Context, s *zk.Server, file *zk.FileConfig, inEnsemble bool, log *slog.Logger) (stop func(), err error) {
	var servers []*http.Server
	stop = func() {
		for _, h := range servers {
			_ = h.Close()
		}
	}

	open := func(what, host string, port int, handler http.Handler, required bool) error {
		var lc net.ListenConfig
		l, err := lc.Listen(ctx, "tcp", net.JoinHostPort(host, strconv.Itoa(port)))
		if err != nil && ctx.Err() != nil {
			return ctx.Err() // do not blame the address
		}
		if err != nil && !required {
			log.Warn("not served", "what", what, "err", err)
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		servers = append(servers, serveHTTP(l, what, handler, log))
		return nil
	}

	if a := file.Admin; !a.Disabled {
		host := cmp.Or(a.Address, "127.0.0.1")
		port := a.Port
		path := cmp.Or(a.CommandURL, "/commands")
		if port == 0 && !a.Explicit { // an explicit 0 in the file asks for any free port
			port = adminPort
		}
		mux := http.NewServeMux()
		mux.Handle(path, s.AdminHandler())
		mux.Handle(path+"/", s.AdminHandler())
		if err := open("AdminServer", host, port, checkingHost(mux, host), a.Explicit && !inEnsemble); err != nil {
			stop()
			return nil, err
		}
	}

	if m := file.Metrics; m.Enabled {
		mux := http.NewServeMux()
		mux.Handle("/metrics", s.MetricsHandler())
		if err := open("metrics", m.Host, cmp.Or(m.Port, metricsPort), mux, true); err != nil {
			stop()
			return nil, err
		}
	}
	return stop, nil
}

// checkingHost refuses a request over loopback whose Host header names another site. Any web page can point its own
// name at 127.0.0.1, and then read the responses in a browser on this machine. configured is the host of the listener.
func checkingHost(next http.Handler, configured string) http.HandlerFunc {
	machine, _ := os.Hostname()
	return func(w http.ResponseWriter, r *http.Request) {
		host := (&url.URL{Host: r.Host}).Hostname()
		_, notAnAddress := netip.ParseAddr(host)
		isOwn := notAnAddress == nil || loopback.IsHost(host) || strings.EqualFold(host, configured) || strings.EqualFold(host, machine)
		if !isOwn && loopback.IsPeer(r.RemoteAddr) {
			http.Error(w, fmt.Sprintf("the AdminServer does not serve the host %q: use localhost or an IP address", host), http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	}
}

// serveHTTP serves until the caller closes the server. Its connections count towards the process's budget of file
// descriptors.
func serveHTTP(l net.Listener, what string, handler http.Handler, log *slog.Logger) *http.Server {
	h := &http.Server{Handler: handler, ReadTimeout: httpTimeout, WriteTimeout: httpTimeout, IdleTimeout: httpTimeout, MaxHeaderBytes: headerKBytes << 10}
	go func() { _ = h.Serve(descriptors.Listener(l)) }()
	log.Info("serving", "what", what, "address", l.Addr().String())
	return h
}
