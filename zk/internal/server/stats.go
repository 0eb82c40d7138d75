package server

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/storage/reserve"
	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Stats holds a server's counters and gauges. Counters run from its start, or from ResetStats where noted. Latencies
// are in microseconds, from the arrival of a request's bytes until its reply is queued.
type Stats struct {
	Status ServerStatus
	Uptime time.Duration
	// LeaderUptime is how long it has led; 0: it does not.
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

	Proposals, Commits  int64 // as leader; applied here
	LastProposalBytes   int64 // -1: none yet
	MinProposalBytes    int64
	MaxProposalBytes    int64
	Learners            int   // synchronized, if it leads: followers, observers, and servers that are no members
	SyncedFollowers     int   // of them
	SyncedObservers     int   // of them
	QuorumSize          int   // participants
	DiffsSent           int64 // learners synchronized out of the log, as leader
	SnapshotsSent       int64 // learners that got a snapshot, as leader
	LearnerCommits      int64 // entries applied while it did not lead
	PendingSyncs        int   // Client.Sync that a quorum has not confirmed yet, if it leads
	LocalSessions       int64
	Lookings            int64
	ElectionTime        Distribution // microseconds without an established leader
	LeaderElectionTime  Distribution // those before it led itself
	LoadTime            Distribution // microseconds of reading the data directory
	FsyncTime           Distribution // microseconds for each durable write
	BatchSize           Distribution // entries of each durable write
	SnapshotTime        Distribution // microseconds
	Snapshots           int64
	SnapshotErrors      int64
	DigestMismatches    int64
	HistoriesSetAside   int64
	FilesOpen, FilesMax int64 // of the process; -1: not known
	LastSnapshot        int64 // zxid
	LastSnapshotAt      time.Time

	Disk          string
	DiskFreeBytes int64
	Repairing     bool
	Repairs       int64

	// Quotas covers the first namespaces, in order of name, that have a quota or had a write refused for one: 1,000 at
	// most, with 64 KiB of names.
	Quotas []QuotaStats
}

// synced returns the learners that this server has synchronized, if it leads.
func (s *Server) synced() []zab.ServerID {
	if ids := s.stats.learners.Load(); ids != nil {
		return *ids
	}
	return nil
}

// ResetStats sets latencies and the counts of packets to zero, as the four-letter word srst does.
func (s *Server) ResetStats() {
	st := &s.stats
	for i := range st.reads {
		st.reads[i].reset()
	}
	st.writes.reset()
	for _, c := range st.connections() {
		c.resetStats()
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	st.gone = connTotals{}
}

// Stats returns the server's counters. It takes time in proportion to the number of connections, watches and quotas,
// and is not an atomic snapshot.
func (s *Server) Stats() Stats {
	out := s.counters()
	out.Quotas = s.quotaStats()
	out.DiskFreeBytes = s.space.Free(s.cfg.FS, s.cfg.DataDir, s.cfg.DataLogDir)
	return out
}

// counters returns Stats without Quotas, of which there may be thousands, and without asking for the free space.
func (s *Server) counters() Stats {
	st := &s.stats
	totals := st.totals()
	latencies := make([]*summary, 0, readShards)
	for i := range st.reads {
		latencies = append(latencies, &st.reads[i].summary)
	}

	now := time.Since(s.started)
	out := Stats{
		Status: s.Status(), Uptime: now,
		PacketsReceived: totals.received, PacketsSent: totals.sent, BytesReceived: totals.bytesReceived, BytesSent: totals.bytesSent,
		Connections: s.connections.count(), Outstanding: len(s.outstanding.places), UnreadBytes: s.budget.bytes(),
		ReadLatency: distribution(latencies...), WriteLatency: distribution(&st.writes),
		ConnectionsRejected: st.rejected.Load(), ConnectionsDropped: st.dropped.Load(), ConnectionRequests: st.hellos.Load(),
		SessionsRevalidated: st.revalidated.Load(), AuthFailures: st.auth.Load(), TLSFailures: st.handshakes.Load(), LargeRequestsRejected: st.tooLong.Load(), SessionsExpired: st.expired.Load(),
		EventBytes: st.eventBytes.Load(), NodeCreatedWatches: distribution(&st.created), NodeDeletedWatches: distribution(&st.deleted),
		NodeChangedWatches: distribution(&st.changed), NodeChildrenWatches: distribution(&st.children),
		ProposalLatency: distribution(&st.progress.proposed), ProposalAckLatency: distribution(&st.progress.synced),
		QuorumAckLatency: distribution(&st.progress.acked), CommitPropagationLatency: distribution(&st.progress.committed),
		PropagationLatency: distribution(&st.progress.applied), PendingSyncs: int(st.pendingSyncs.Load()),
		Proposals: st.proposals.Load(), Commits: st.commits.Load(),
		LastProposalBytes: st.proposalLast.Load() - 1, MinProposalBytes: st.proposalLeast.Load() - 1, MaxProposalBytes: st.proposalMost.Load() - 1,
		Lookings: st.lookings.Load(), ElectionTime: distribution(&st.election), LeaderElectionTime: distribution(&st.leaderElection),
		LoadTime: distribution(&st.loading), DiffsSent: st.diffs.Load(), SnapshotsSent: st.snaps.Load(), LearnerCommits: st.learnerCommits.Load(),
		LocalSessions: int64(s.locals.len()),
		FsyncTime:     distribution(&st.fsync), BatchSize: distribution(&st.batch),
		SnapshotTime: distribution(&st.snapshot), SnapshotErrors: st.snapshotErrors.Load(),
		HistoriesSetAside: st.historiesSetAside.Load(), DigestMismatches: st.digestMismatches.Load(), LastSnapshot: st.lastSnap.Load(),
	}

	if since := st.leadSince.Load(); since > 0 {
		out.LeaderUptime = now - time.Duration(since-1)
	}
	if at := st.lastSnapAt.Load(); at > 0 {
		out.LastSnapshotAt = time.Unix(at, 0)
	}
	if out.Disk, _ = s.condition.State(); out.Disk == diskhealth.OK && s.keeper.Exhausted() {
		out.Disk = diskhealth.Full
	}
	out.Repairing, out.Repairs = s.repairing.Load(), st.repairs.Load()
	out.Snapshots = out.SnapshotTime.Count
	s.fillResponses(&out)
	s.fillState(&out)
	return out
}

// fillResponses finds the sizes of replies to clients.
func (s *Server) fillResponses(out *Stats) {
	out.LastResponseBytes, out.MinResponseBytes, out.MaxResponseBytes = -1, -1, -1
	var newest time.Duration
	for _, c := range s.stats.connections() {
		c.output.Lock()
		last, least, most := c.output.last, c.output.least, c.output.most
		c.output.Unlock()
		if last == 0 {
			continue
		}
		if at := time.Duration(c.stats.at.Load()); at >= newest {
			newest, out.LastResponseBytes = at, int64(last)
		}
		if out.MinResponseBytes < 0 || int64(least) < out.MinResponseBytes {
			out.MinResponseBytes = int64(least)
		}
		out.MaxResponseBytes = max(out.MaxResponseBytes, int64(most))
	}
}

// fillState adds what the server holds now.
func (s *Server) fillState(out *Stats) {
	t := s.tree.Load().Stats()
	out.Znodes, out.Ephemerals, out.Sessions, out.DataBytes = t.Znodes, t.Ephemerals, t.Sessions, t.DataBytes
	s.pub.RLock()
	s.watchesMu.Lock()
	w := s.watches.Stats()
	s.watchesMu.Unlock()
	s.pub.RUnlock()
	out.Watches, out.WatchedPaths, out.WatchingConnections, out.WatchBytes = w.Data+w.Child, w.Paths, w.Watchers, int64(w.Bytes)
	learners := s.synced()
	out.Learners = len(learners)
	members, _ := s.members()
	for _, m := range members {
		synced := slices.Contains(learners, zab.ServerID(m.ID))
		switch {
		case !m.Observer:
			out.QuorumSize++
			if synced {
				out.SyncedFollowers++
			}
		case synced:
			out.SyncedObservers++
		}
	}
	out.FilesOpen, out.FilesMax = openFiles()
}

// members returns the ensemble as this server knows it, and its configuration's version.
func (s *Server) members() ([]ServerSpec, int64) {
	m := s.Membership()
	return m.Servers, m.Version
}

// dirBytes returns the sizes of the data directory, without its log, and of the log's.
func (s *Server) dirBytes() (data, log int64) {
	logDir := filepath.Join(s.cfg.DataDir, "log")
	if s.cfg.DataLogDir != "" {
		logDir = s.cfg.DataLogDir
	}
	return s.sizeOf(s.cfg.DataDir), s.sizeOf(logDir)
}

// sizeOf adds up the files of a directory; 0 if it cannot be read.
func (s *Server) sizeOf(dir string) (n int64) {
	names, err := s.cfg.FS.ReadDir(dir)
	if err != nil {
		return 0
	}
	for _, name := range names {
		if name == reserve.FileName {
			continue
		}
		f, err := s.cfg.FS.OpenFile(filepath.Join(dir, name), os.O_RDONLY, 0)
		if err != nil {
			continue
		}
		if size, err := f.Size(); err == nil {
			n += size
		}
		_ = f.Close()
	}
	return n
}

// QuotaStats sums up the quotas of a namespace, which is a child of the root with its descendants. The sums are
// ZooKeeper's (QuotaMetricsUtils): -1, which means no limit, is added like any other number.
type QuotaStats struct {
	Namespace string // the child's name
	// Quotas is the number of quotas. It is 0 if they were removed, or lie beyond the first 100,000 znodes below
	// /zookeeper/quota, which are all that is scanned.
	Quotas     int
	CountLimit int64 // of znodes: the hard limits, or the soft ones where there are none
	BytesLimit int64 // of their data
	CountUsage int64
	BytesUsage int64
	// Refusals counts the writes that were refused with ErrQuotaExceeded while this server led, a multi as one. No more
	// than 1,000 namespaces are counted: the first ones that had a refusal since its start.
	Refusals int64
}

const (
	// Limits on what is reported, since clients can fill /zookeeper/quota at will.
	quotaNamespacesMax = 1000
	quotaNameBytesMax  = 64 << 10 // of all reported names together
	quotaZnodesMax     = 100_000
)

// refusedByQuota counts a write that the quota on a path does not allow. The loop calls it.
func (st *serverStats) refusedByQuota(path string) {
	namespace, _, _ := strings.Cut(path[1:], "/")
	r := &st.overQuota
	r.Lock()
	defer r.Unlock()
	if _, known := r.by[namespace]; known {
		r.by[namespace]++
		return
	}
	if len(r.by) == quotaNamespacesMax {
		return
	}
	if r.by == nil {
		r.by = make(map[string]int64)
	}
	r.by[strings.Clone(namespace)] = 1
}

func (st *serverStats) quotaRefusals() map[string]int64 {
	st.overQuota.Lock()
	defer st.overQuota.Unlock()
	return maps.Clone(st.overQuota.by)
}

// quotaStats returns the quotas that readers see, with their counts of refused writes.
func (s *Server) quotaStats() []QuotaStats {
	refused := s.stats.quotaRefusals()
	var all []QuotaStats
	for _, q := range s.tree.Load().QuotaSums(quotaNamespacesMax, quotaZnodesMax) {
		all = append(all, QuotaStats{
			Namespace: q.Namespace, Quotas: q.Quotas, CountLimit: q.CountLimit, BytesLimit: q.BytesLimit,
			CountUsage: q.CountUsage, BytesUsage: q.BytesUsage, Refusals: refused[q.Namespace],
		})
		delete(refused, q.Namespace)
	}
	for namespace, n := range refused {
		all = append(all, QuotaStats{Namespace: namespace, Refusals: n})
	}
	slices.SortFunc(all, func(a, b QuotaStats) int { return strings.Compare(a.Namespace, b.Namespace) })
	bytes := 0
	for i := range all {
		bytes += len(all[i].Namespace)
		if i == quotaNamespacesMax || bytes > quotaNameBytesMax {
			return all[:i]
		}
	}
	return all
}

// openFiles returns the process's number of open files and its limit, read from /proc. Each is -1 if unknown.
func openFiles() (open, most int64) {
	open, most = -1, -1
	if names, err := os.ReadDir("/proc/self/fd"); err == nil {
		open = int64(len(names))
	}
	limits, err := os.ReadFile("/proc/self/limits")
	if err != nil {
		return open, most
	}
	for line := range strings.Lines(string(limits)) {
		if rest, ok := strings.CutPrefix(line, "Max open files"); ok {
			if fields := strings.Fields(rest); len(fields) > 0 {
				if n, err := strconv.ParseInt(fields[0], 10, 64); err == nil {
					most = n
				}
			}
		}
	}
	return open, most
}
