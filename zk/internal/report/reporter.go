package report

import (
	"context"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// Server is the server that a Reporter reports on. Its methods are called concurrently.
type Server interface {
	// ReportState returns the server's present state, with the given optional parts.
	ReportState(Parts) *State
	ResetStats()
	ResetConnectionStats()
	// NoteRefusedLogin counts and logs a credential that the AdminServer has refused.
	NoteRefusedLogin(remote string, why error)
	WriteSnapshot(context.Context, io.Writer) (zxid int64, err error)
}

// Reporter serves the reports of one server. It is safe for concurrent use.
type Reporter struct {
	server Server
	cfg    *servercfg.Config
	log    *slog.Logger

	traceMask       atomic.Int64
	snapshotStreams sync.Mutex // held while the command snapshot streams the tree
}

// New returns the Reporter of a server that runs with cfg.
func New(server Server, cfg *servercfg.Config, log *slog.Logger) *Reporter {
	rep := &Reporter{server: server, cfg: cfg, log: log}
	rep.traceMask.Store(traceMaskDefault)
	return rep
}

// state returns the server's state, completed by the values that the Reporter holds.
func (rep *Reporter) state(parts Parts) *State {
	s := rep.server.ReportState(parts)
	s.cfg = rep.cfg
	s.traceMask = rep.traceMask.Load()
	return s
}

// Version is the version that a server reports. Tools infer from it what behaviour to expect.
const Version = "3.9.3-vivarium"

// version is Version in the form that old and new monitoring tools parse.
const version = Version + ", built on 01/01/2026 00:00 GMT"
