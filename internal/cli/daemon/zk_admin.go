package daemon

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/zk"
)

// This file has two parts of "vivarium zk": its HTTP servers, and the flag -export.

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
		url := cmp.Or(a.CommandURL, "/commands")
		if port == 0 && !a.Explicit {
			port = adminPort
		}
		mux := http.NewServeMux()
		mux.Handle(url, s.AdminHandler())
		mux.Handle(url+"/", s.AdminHandler())
		if err := open("AdminServer", host, port, mux, a.Explicit && !inEnsemble); err != nil {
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

// serveHTTP serves until the caller closes the server.
func serveHTTP(l net.Listener, what string, handler http.Handler, log *slog.Logger) *http.Server {
	h := &http.Server{Handler: handler, ReadTimeout: httpTimeout, WriteTimeout: httpTimeout, IdleTimeout: httpTimeout, MaxHeaderBytes: headerKBytes << 10}
	go func() { _ = h.Serve(descriptors.Listener(l)) }()
	log.Info("serving", "what", what, "address", l.Addr().String())
	return h
}

// exportFlags are the flags for exporting a server's data in the format of Apache ZooKeeper.
type exportFlags struct{ dir, snapshot string }

func (e *exportFlags) flags(set *flag.FlagSet) {
	set.StringVar(&e.dir, "export", "", "make this directory the dataDir of an Apache ZooKeeper with what this stopped server holds, and end. Nothing is changed here. Of several servers take the one with the highest zxid, which is printed, and give each new one a copy")
	set.StringVar(&e.snapshot, "export-snapshot", "", "what -export takes instead: this file, a snapshot of the admin server, while the server goes on")
}

// check rejects flags that conflict. other is set if -new, -import, -restore or -survivor was given.
func (e *exportFlags) check(other bool) error {
	snapshotWithoutDir := e.dir == "" && e.snapshot != ""
	if (e.dir != "" && other) || snapshotWithoutDir {
		return fmt.Errorf("%w: -export goes with -config, -jaas and -export-snapshot only", cmdline.ErrUsage)
	}
	return nil
}

// write exports the data and prints a summary.
func (e *exportFlags) write(cfg zk.Config, stdout io.Writer) error {
	got, err := e.export(cfg)
	if err != nil {
		return err
	}
	fmt.Fprintf(stdout, "exported zxid=0x%x znodes=%d sessions=%d into %s\n", got.Zxid, got.Znodes, got.Sessions, filepath.Join(e.dir, "version-2"))
	if len(got.Options) > 0 {
		fmt.Fprintf(stdout, "start Apache ZooKeeper with %s\n", strings.Join(got.Options, " "))
	}
	return nil
}

func (e *exportFlags) export(cfg zk.Config) (zk.Exported, error) {
	if e.snapshot == "" {
		return zk.Export(cfg, e.dir)
	}
	f, err := os.Open(e.snapshot)
	if err != nil {
		return zk.Exported{}, err
	}
	defer f.Close()
	got, err := zk.ExportSnapshot(f, e.dir)
	if err != nil {
		return got, fmt.Errorf("%s: %w", e.snapshot, err)
	}
	return got, nil
}
