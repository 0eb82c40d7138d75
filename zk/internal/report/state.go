package report

import (
	"net"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// Parts selects the optional fields of a State. Collecting them takes locks, I/O or time in proportion to the clients'
// data, so each command asks only for the parts that it prints.
type Parts uint

// Basics selects no optional field.
const Basics Parts = 0

// The optional parts. The comments of State say which fields each part fills.
const (
	WithStats Parts = 1 << iota
	WithQuotas
	WithDisk
	WithPeers
	WithAddrs
	WithConnections
	WithWatches
	WithExpiries
	WithDigests
)

// State is a snapshot of a server's state, from which one response is rendered. Its parts are read one after the other,
// not atomically.
type State struct {
	Status     stats.ServerStatus
	Stopped    bool
	Membership *membership.Membership
	Tree       *tree.Tree // the live tree, not a copy

	Stats stats.Stats // WithStats; but its Quotas need WithQuotas, and its DiskFreeBytes WithDisk

	// WithDisk
	DiskProblem  error // what is wrong with the disk or the files, or nil
	SteppedAside bool  // the server refuses clients because of its disk

	// WithPeers
	LearnerQueues map[int64]int // the unsent bytes of each learner that this leader has synchronized, by id
	ClockAhead    time.Duration // by how much this machine's clock is ahead of most servers' clocks

	// WithWatches
	WatchedPaths     map[int64][]string // by session
	WatchingSessions map[string][]int64 // by path

	Addrs       []net.Addr   // WithAddrs; in the order of Config.Clients
	Connections []ConnInfo   // WithConnections
	Expiries    Expiries     // WithExpiries; nil unless the server leads
	Digests     []TreeDigest // WithDigests; oldest first

	cfg       *servercfg.Config
	traceMask int64
}

// serving reports whether the server runs and serves clients.
func (s *State) serving() bool { return !s.Stopped && s.Status.Serving }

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

// connDetail is how much a command shows of a connection.
type connDetail int

const (
	trafficOnly connDetail = iota
	withSession
)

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
