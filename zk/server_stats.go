package zk

import (
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/stats"
)

// Stats holds a server's counters and gauges. Counters run from its start, or from ResetStats where noted. Latencies
// are in microseconds, from the arrival of a request's bytes until its reply is queued.
type Stats struct {
	Status ServerStatus
	Uptime time.Duration
	// LeaderUptime is how long the server has been the leader, or 0 if it is not the leader.
	LeaderUptime time.Duration

	PacketsReceived, PacketsSent int64 // frames of clients; reset by ResetStats
	BytesReceived, BytesSent     int64
	Connections                  int   // now, of clients
	Outstanding                  int   // requests that await their response
	UnreadBytes                  int64 // the used part of Config.OutputBytesTotalMax
	ReadLatency, WriteLatency    Distribution
	LastResponseBytes            int64 // of a client's reply; -1: none yet
	MinResponseBytes             int64
	MaxResponseBytes             int64

	ConnectionsRejected   int64 // by the limits on connections
	ConnectionsDropped    int64 // connections that ended without a close of the session
	ConnectionRequests    int64 // connect requests of clients
	SessionsRevalidated   int64 // connect requests for existing sessions
	AuthFailures          int64 // refused logins, of clients and at the AdminServer
	TLSFailures           int64 // handshakes of clients
	LargeRequestsRejected int64
	SessionsExpired       int64 // by this server as leader

	Znodes, Ephemerals, Sessions int64
	DataBytes                    int64 // lengths of paths and data
	Watches, WatchedPaths        int
	WatchingConnections          int
	WatchBytes                   int64
	EventBytes                   int64        // of events to clients
	NodeCreatedWatches           Distribution // watches that an event went to
	NodeDeletedWatches           Distribution
	NodeChangedWatches           Distribution
	NodeChildrenWatches          Distribution

	// These are times since the leader proposed an entry, by the clocks of both servers, in steps of 1,000 µs.
	ProposalLatency          Distribution // until it reached this learner
	ProposalAckLatency       Distribution // until it was durable here
	QuorumAckLatency         Distribution // until it was durable at a quorum, if this server leads
	CommitPropagationLatency Distribution // until this learner learned of the commit
	PropagationLatency       Distribution // until clients could read it here

	Proposals, Commits  int64 // as leader; applied here
	LastProposalBytes   int64 // -1: none yet
	MinProposalBytes    int64
	MaxProposalBytes    int64
	Learners            int   // if it leads: the synchronized followers, observers and non-members
	SyncedFollowers     int   // of the Learners
	SyncedObservers     int   // of the Learners
	QuorumSize          int   // participants
	DiffsSent           int64 // learners synchronized out of the log, as leader
	SnapshotsSent       int64 // learners that got a snapshot, as leader
	LearnerCommits      int64 // entries applied while it did not lead
	PendingSyncs        int   // Client.Sync that a quorum has not confirmed yet, if it leads
	LocalSessions       int64
	Lookings            int64        // times that it began to look for a leader
	ElectionTime        Distribution // microseconds without an established leader
	LeaderElectionTime  Distribution // those periods that ended with this server as the leader
	LoadTime            Distribution // microseconds of reading the data directory
	FsyncTime           Distribution // microseconds for each durable write
	BatchSize           Distribution // entries of each durable write
	SnapshotTime        Distribution // microseconds
	Snapshots           int64
	SnapshotErrors      int64
	DigestMismatches    int64
	HistoriesSetAside   int64 // times that it set aside writes which the ensemble lacks and which may have been acknowledged
	FilesOpen, FilesMax int64 // of the process; -1: not known
	LastSnapshot        int64 // zxid
	LastSnapshotAt      time.Time

	Disk          string // "ok"; "stalled" if a write has been waiting for 2 s; "full" or "failing" if it is refused
	DiskFreeBytes int64  // the lesser of DataDir's and DataLogDir's; -1: not known
	Repairing     bool   // it has set damaged files aside, and has no verified copy yet
	Repairs       int64  // completed since its start, from a leader or from memory

	// Quotas lists the namespaces that have a quota, or in which a write was refused because of a quota, sorted by
	// name. It is cut off at 1,000 namespaces, or at 64 KiB of names.
	Quotas []QuotaStats
}

// Distribution summarizes measured values. The zero value means that there were none. The field that holds it gives
// the unit.
type Distribution struct {
	Count, Sum               int64
	Min, Max                 int64
	P50, P90, P95, P99, P999 int64 // to within an eighth
}

// Avg returns the mean, 0 if there is none.
func (d Distribution) Avg() float64 { return stats.Distribution(d).Avg() }

// QuotaStats sums up the quotas of a namespace, which is a child of the root with all its descendants. The sums are
// computed as in ZooKeeper (QuotaMetricsUtils): -1, which means no limit, is added like any other number.
type QuotaStats struct {
	Namespace string // the child's name
	// Quotas is the number of quotas. It is 0 if they were removed, or if they lie beyond the first 100,000 znodes
	// below /zookeeper/quota, which are all that the server scans.
	Quotas     int
	CountLimit int64 // of znodes: the hard limits, or the soft ones where there are none
	BytesLimit int64 // of their data
	CountUsage int64
	BytesUsage int64
	// Refusals counts the writes that were refused with ErrQuotaExceeded while this server was the leader. A multi
	// counts as one write. No more than 1,000 namespaces are counted: the first ones that had a refusal since its
	// start.
	Refusals int64
}
