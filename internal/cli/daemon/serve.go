package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
)

// stoppable is a ZooKeeper server or a broker that has been started.
type stoppable interface {
	Done() <-chan struct{}
	Err() error
	Shutdown(context.Context) error
	Close() error
}

// service is what a process runs in the foreground.
type service struct {
	stoppable
	manager *serviceManager
	timeout time.Duration                    // of a graceful stop
	ready   func() (addrs string, err error) // waits until clients are served
	state   func() string                    // the status line for the service manager
}

// serve prints "ready" and the addresses once the service serves clients, and keeps the service manager (systemd)
// informed. When ctx ends, it shuts the service down gracefully. If the service fails first, or never gets ready, serve
// closes it and returns the service's error.
func serve(ctx context.Context, s service, stdout io.Writer, log *slog.Logger) error {
	stopReporting := s.manager.reportStatus(s.state)
	if addrs, err := s.ready(); err == nil {
		fmt.Fprintln(stdout, "ready", addrs)
		stopReporting()
		s.manager.notify("READY=1")
		stopReporting = s.manager.reportStatus(s.state) // replaces the status of the start at once
		select {
		case <-ctx.Done():
		case <-s.Done():
		}
	}

	stopReporting()
	s.manager.notify("STOPPING=1", "STATUS=stopping")
	if ctx.Err() == nil {
		return errors.Join(s.Err(), s.Close())
	}

	log.Info("stopping")
	stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.timeout)
	defer cancel()
	return s.Shutdown(stopCtx)
}

// ignoreIfInterrupted returns the error of a start, or nil if the operator stopped the server before it served clients.
func ignoreIfInterrupted(ctx context.Context, err error, log *slog.Logger) error {
	if !cmdline.Interrupted(ctx, err) {
		return err
	}
	log.Info("stopped before clients were served", "while", err)
	return nil
}
