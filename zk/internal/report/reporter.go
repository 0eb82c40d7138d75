package report

import (
	"context"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Source is where a Reporter gets its facts. The functions are called concurrently.
type Source struct {
	Config *servercfg.Config
	Log    *slog.Logger
	Clock  *clock.Clock

	// The server's condition.
	Status       func() stats.ServerStatus
	Err          func() error // why the server has stopped, or nil
	DiskProblem  func() error // what is wrong with the disk or the files, or nil
	SteppedAside func() bool  // whether the server refuses clients because of its disk
	Stats        func() stats.Stats
	QuickStats   func() stats.Stats // Stats without the quotas and the disk's free space
	ResetStats   func()

	// Its peers.
	Membership     func() *membership.Membership
	SyncedLearners func() []zab.ServerID
	QueuedBytes    func(peer zab.ServerID) int

	// Its clients.
	Addrs            func() []net.Addr // in the order of Config.Clients
	Connections      func() []ConnInfo
	ResetConnections func()
	Watches          func() (bySession map[int64][]string, byPath map[string][]int64)
	LoginRefused     func(remote string, why error) // counts and logs a refusal by the AdminServer

	// Its data.
	Tree          func() *tree.Tree
	Expiries      func() (_ Expiries, leads bool)
	Digests       func() []TreeDigest // oldest first
	WriteSnapshot func(context.Context, io.Writer) (zxid int64, err error)
}

// Reporter renders the reports of one server. It is safe for concurrent use.
type Reporter struct {
	src             Source
	traceMask       atomic.Int64
	snapshotStreams sync.Mutex // held while the command snapshot streams one
}

// New returns a Reporter that reads from src.
func New(src Source) *Reporter { return &Reporter{src: src} }

// ConnInfo describes a client's connection. The latencies are in ms, and LastResponse is in ms since 1970.
type ConnInfo struct {
	Remote                                          string
	Session                                         int64 // 0: none yet
	Queued, Received, Sent                          int64
	LastOp                                          string
	Established                                     time.Time
	Timeout                                         time.Duration
	LastXid                                         int32
	LastZxid                                        int64
	LastResponse                                    int64
	LastLatency, MinLatency, AvgLatency, MaxLatency int64
	TLS                                             bool
	Deadline                                        time.Time // when the connection times out if the client stays silent
}

// interestOps returns Java's SelectionKey.OP_READ for a connection with a session, and otherwise 0.
func (i ConnInfo) interestOps() int {
	if i.Session == 0 {
		return 0
	}
	return 1
}

// Expiries are sessions by the time at which they end if they stay silent.
type Expiries map[time.Time][]int64

// TreeDigest is the digest of the tree as of a zxid.
type TreeDigest struct {
	Zxid   int64
	Digest uint64
}

// Version is the version that a server reports. Tools infer from it what behaviour to expect.
const Version = "3.9.3-vivarium"

// version is Version in the form that old and new monitoring tools parse.
const version = Version + ", built on 01/01/2026 00:00 GMT"
