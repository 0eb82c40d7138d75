package stats

import "time"

// Stats holds a server's counters and gauges. Counters run from its start, or from ResetStats where noted. Latencies
// are in microseconds, from the arrival of a request's bytes until its reply is queued.
type Stats struct {
	Status ServerStatus
	Uptime time.Duration
	// LeaderUptime is how long the server has led; 0 if it does not lead.
	LeaderUptime time.Duration

	PacketsReceived, PacketsSent int64 // frames of clients; reset by ResetStats
	BytesReceived, BytesSent     int64
	Connections                  int   // now, of clients
	Outstanding                  int   // requests without a response yet
	UnreadBytes                  int64 // used of Config.OutputBytesTotalMax
	ReadLatency, WriteLatency    Distribution
	LastResponseBytes            int64 // of a client's reply; -1: none yet
	MinResponseBytes             int64
	MaxResponseBytes             int64

	ConnectionsRejected   int64 // by the limits on connections
	ConnectionsDropped    int64 // ended otherwise than by closing the session
	ConnectionRequests    int64 // connect requests of clients
	SessionsRevalidated   int64 // connect requests for existing sessions
	AuthFailures          int64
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

	// Time since the leader proposed an entry, by the clocks of both servers, with a resolution of 1,000 µs.
	ProposalLatency          Distribution // until it reached this learner
	ProposalAckLatency       Distribution // until it was durable here
	QuorumAckLatency         Distribution // until it was durable at a quorum, if this server leads
	CommitPropagationLatency Distribution // until this learner knew it was committed
	PropagationLatency       Distribution // until clients could read it here

	Proposals, Commits  int64 // entries proposed as leader; entries applied here
	LastProposalBytes   int64 // -1: none yet
	MinProposalBytes    int64
	MaxProposalBytes    int64
	Learners            int   // synchronized, if it leads: followers, observers, and servers that are no members
	SyncedFollowers     int   // among Learners
	SyncedObservers     int   // among Learners
	QuorumSize          int   // participants
	DiffsSent           int64 // learners synchronized out of the log, as leader
	SnapshotsSent       int64 // learners that got a snapshot, as leader
	LearnerCommits      int64 // entries applied while it did not lead
	PendingSyncs        int   // Client.Sync that a quorum has not confirmed yet, if it leads
	LocalSessions       int64
	Lookings            int64        // how often the server began to look for a leader
	ElectionTime        Distribution // microseconds without an established leader
	LeaderElectionTime  Distribution // ElectionTime of the elections that this server won
	LoadTime            Distribution // microseconds of reading the data directory
	FsyncTime           Distribution // microseconds for each durable write
	BatchSize           Distribution // entries of each durable write
	SnapshotTime        Distribution // microseconds
	Snapshots           int64
	SnapshotErrors      int64
	DigestMismatches    int64
	HistoriesSetAside   int64 // how often a leader lacked writes that this server may have acknowledged
	FilesOpen, FilesMax int64 // of the process; -1: not known
	LastSnapshot        int64 // zxid
	LastSnapshotAt      time.Time

	Disk          string // a state of package diskhealth
	DiskFreeBytes int64
	Repairing     bool
	Repairs       int64

	// Quotas covers the first namespaces, in order of name, that have a quota or had a write refused for one: 1,000 at
	// most, with 64 KiB of names.
	Quotas []QuotaStats
}

// Latency returns the latency of reads and writes together, without percentiles.
func (s *Stats) Latency() Distribution {
	r, w := s.ReadLatency, s.WriteLatency
	if r.Count == 0 {
		return w
	}
	if w.Count == 0 {
		return r
	}
	return Distribution{Count: r.Count + w.Count, Sum: r.Sum + w.Sum, Min: min(r.Min, w.Min), Max: max(r.Max, w.Max)}
}

// ServerStatus is a server's role and progress; see zk.ServerStatus.
type ServerStatus struct {
	ID      int64
	State   string // looking, follower, observer, leader or standalone
	Leader  int64  // 0: none
	Epoch   uint32
	Zxid    int64 // last applied
	Serving bool  // clients are served
	MovedAt int64 // the zxid of the ensemble's last move to new addresses; 0: none
}

// ReadOnlyState is the state of a server that serves reads without a quorum.
const ReadOnlyState = "read-only"
