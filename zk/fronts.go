package zk

import (
	"context"
	"io"
	"net"
	"net/http"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/ensemble"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
)

// Server and Ensemble hold their implementations by the interfaces of this file, which name only plain data. That keeps
// importers quick to compile: in each of them, the compiler instantiates every generic type that it can reach, even
// through unexported fields. The small interfaces only group the methods by topic.

// lifecycle is what a server and an ensemble have in common.
type lifecycle interface {
	Ready(ctx context.Context) error
	Health() error
	Err() error
	Shutdown(ctx context.Context) error
	Close() error
}

// serverImpl is what Server needs of package server. Only serverAdapter implements it.
type serverImpl interface {
	lifecycle
	serverState
	serverReports
	WriteSnapshot(ctx context.Context, w io.Writer) (zxid int64, err error)
	WriteBackup(ctx context.Context, w io.Writer) error
}

type serverState interface {
	ID() int64
	Addrs() []net.Addr
	Status() stats.ServerStatus
	Membership() membership.Membership
	Done() <-chan struct{}
}

type serverReports interface {
	Stats() stats.Stats
	ResetStats()
	adminHandler() http.Handler
	metricsHandler() http.Handler
}

type serverAdapter struct{ *server.Server }

func (s serverAdapter) adminHandler() http.Handler   { return s.Reports().AdminHandler() }
func (s serverAdapter) metricsHandler() http.Handler { return s.Reports().MetricsHandler() }

// ensembleImpl is what Ensemble needs of package ensemble. Only ensembleAdapter implements it.
type ensembleImpl interface {
	lifecycle
	ensembleParts
	ensembleChanges
	Addrs() []string
	OtherNetwork() (n servercfg.Network, other bool)
}

type ensembleParts interface {
	IDs() []int64
	Leader() int64
	Disk(id int64) *vfs.Mem
	latestServer(id int64) serverImpl
}

type ensembleChanges interface {
	Kill(id int64) error
	Stop(ctx context.Context, id int64) error
	Restart(ctx context.Context, id int64) error
}

type ensembleAdapter struct{ *ensemble.Ensemble }

// latestServer returns nil for an unknown id.
func (e ensembleAdapter) latestServer(id int64) serverImpl {
	s := e.Server(id)
	if s == nil {
		return nil
	}
	return serverAdapter{s}
}
