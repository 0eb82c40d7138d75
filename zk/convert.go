package zk

import (
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
)

// Config, Stats and similar types are declared and documented in this package. The internal packages cannot import it,
// so they declare types with the same fields. A method internal copies a value to its internal twin, and a function
// such as configOf copies it back. Nil stays nil, and empty stays empty. TestEveryFieldIsPassedOn fails if a field is
// forgotten.

func (c Config) internal() servercfg.Config {
	return servercfg.Config{
		ID:                     c.ID,
		Servers:                mapSlice(c.Servers, ServerSpec.internal),
		Clients:                mapSlice(c.Clients, Endpoint.internal),
		Peers:                  c.Peers,
		PeerListen:             c.PeerListen,
		ReconfigEnabled:        c.ReconfigEnabled,
		Relocate:               c.Relocate,
		OnMembership:           mapArgument(c.OnMembership, membershipOf),
		Standalone:             c.Standalone,
		PeerTLS:                c.PeerTLS,
		PeerSecret:             c.PeerSecret,
		PeerJoinSecret:         c.PeerJoinSecret,
		DataDir:                c.DataDir,
		DataLogDir:             c.DataLogDir,
		FS:                     c.FS,
		Bootstrap:              c.Bootstrap,
		TickTime:               c.TickTime,
		InitLimit:              c.InitLimit,
		SyncLimit:              c.SyncLimit,
		MinSessionTimeout:      c.MinSessionTimeout,
		MaxSessionTimeout:      c.MaxSessionTimeout,
		FrameBytesMax:          c.FrameBytesMax,
		OutstandingMax:         c.OutstandingMax,
		OutstandingBytesMax:    c.OutstandingBytesMax,
		OutputBytesMax:         c.OutputBytesMax,
		OutputBytesTotalMax:    c.OutputBytesTotalMax,
		WatchBytesMax:          c.WatchBytesMax,
		ClientCnxnsMax:         c.ClientCnxnsMax,
		ConnectionsMax:         c.ConnectionsMax,
		PeerQueueBytesMax:      c.PeerQueueBytesMax,
		SnapCount:              c.SnapCount,
		SnapBytes:              c.SnapBytes,
		SnapRetainCount:        c.SnapRetainCount,
		PurgeInterval:          c.PurgeInterval,
		ScrubBytesPerSecond:    c.ScrubBytesPerSecond,
		TreeBytesMax:           c.TreeBytesMax,
		SessionsMax:            c.SessionsMax,
		SessionRateMax:         c.SessionRateMax,
		ReadOnlyMode:           c.ReadOnlyMode,
		LocalSessions:          c.LocalSessions,
		LocalSessionsUpgrading: c.LocalSessionsUpgrading,
		ExtendedTypes:          c.ExtendedTypes,
		SuperDigest:            c.SuperDigest,
		DisableDigest:          c.DisableDigest,
		EnsembleNames:          c.EnsembleNames,
		X509SuperUser:          c.X509SuperUser,
		SASLUsers:              c.SASLUsers,
		SASLPassword:           c.SASLPassword,
		SASLSuperUsers:         c.SASLSuperUsers,
		SASLFailedClients:      c.SASLFailedClients,
		RequireAuth:            c.RequireAuth,
		DigestAlgorithm:        c.DigestAlgorithm,
		AuthSchemes:            mapValues(c.AuthSchemes, AuthScheme.internal),
		SkipACL:                c.SkipACL,
		MayWrite:               internalMayWrite(c.MayWrite),
		EnforceQuota:           c.EnforceQuota,
		ContainerCheckInterval: c.ContainerCheckInterval,
		ContainerNeverUsedMax:  c.ContainerNeverUsedMax,
		ContainersPerMinute:    c.ContainersPerMinute,
		FourLetterWords:        c.FourLetterWords,
		AllowInsecure:          c.AllowInsecure,
		Logger:                 c.Logger,
	}
}

func configOf(c servercfg.Config) Config {
	return Config{
		ID:                     c.ID,
		Servers:                mapSlice(c.Servers, serverSpecOf),
		Clients:                mapSlice(c.Clients, endpointOf),
		Peers:                  c.Peers,
		PeerListen:             c.PeerListen,
		ReconfigEnabled:        c.ReconfigEnabled,
		Relocate:               c.Relocate,
		OnMembership:           mapArgument(c.OnMembership, Membership.internal),
		Standalone:             c.Standalone,
		PeerTLS:                c.PeerTLS,
		PeerSecret:             c.PeerSecret,
		PeerJoinSecret:         c.PeerJoinSecret,
		DataDir:                c.DataDir,
		DataLogDir:             c.DataLogDir,
		FS:                     c.FS,
		Bootstrap:              c.Bootstrap,
		TickTime:               c.TickTime,
		InitLimit:              c.InitLimit,
		SyncLimit:              c.SyncLimit,
		MinSessionTimeout:      c.MinSessionTimeout,
		MaxSessionTimeout:      c.MaxSessionTimeout,
		FrameBytesMax:          c.FrameBytesMax,
		OutstandingMax:         c.OutstandingMax,
		OutstandingBytesMax:    c.OutstandingBytesMax,
		OutputBytesMax:         c.OutputBytesMax,
		OutputBytesTotalMax:    c.OutputBytesTotalMax,
		WatchBytesMax:          c.WatchBytesMax,
		ClientCnxnsMax:         c.ClientCnxnsMax,
		ConnectionsMax:         c.ConnectionsMax,
		PeerQueueBytesMax:      c.PeerQueueBytesMax,
		SnapCount:              c.SnapCount,
		SnapBytes:              c.SnapBytes,
		SnapRetainCount:        c.SnapRetainCount,
		PurgeInterval:          c.PurgeInterval,
		ScrubBytesPerSecond:    c.ScrubBytesPerSecond,
		TreeBytesMax:           c.TreeBytesMax,
		SessionsMax:            c.SessionsMax,
		SessionRateMax:         c.SessionRateMax,
		ReadOnlyMode:           c.ReadOnlyMode,
		LocalSessions:          c.LocalSessions,
		LocalSessionsUpgrading: c.LocalSessionsUpgrading,
		ExtendedTypes:          c.ExtendedTypes,
		SuperDigest:            c.SuperDigest,
		DisableDigest:          c.DisableDigest,
		EnsembleNames:          c.EnsembleNames,
		X509SuperUser:          c.X509SuperUser,
		SASLUsers:              c.SASLUsers,
		SASLPassword:           c.SASLPassword,
		SASLSuperUsers:         c.SASLSuperUsers,
		SASLFailedClients:      c.SASLFailedClients,
		RequireAuth:            c.RequireAuth,
		DigestAlgorithm:        c.DigestAlgorithm,
		AuthSchemes:            mapValues(c.AuthSchemes, authSchemeOf),
		SkipACL:                c.SkipACL,
		MayWrite:               mayWriteOf(c.MayWrite),
		EnforceQuota:           c.EnforceQuota,
		ContainerCheckInterval: c.ContainerCheckInterval,
		ContainerNeverUsedMax:  c.ContainerNeverUsedMax,
		ContainersPerMinute:    c.ContainersPerMinute,
		FourLetterWords:        c.FourLetterWords,
		AllowInsecure:          c.AllowInsecure,
		Logger:                 c.Logger,
	}
}

func (e Endpoint) internal() servercfg.Endpoint {
	return servercfg.Endpoint{
		Network: e.Network,
		Address: e.Address,
		TLS:     e.TLS,
	}
}

func endpointOf(e servercfg.Endpoint) Endpoint {
	return Endpoint{
		Network: e.Network,
		Address: e.Address,
		TLS:     e.TLS,
	}
}

func (s ServerSpec) internal() membership.ServerSpec {
	return membership.ServerSpec{
		ID:       s.ID,
		Peer:     s.Peer,
		Election: s.Election,
		More:     mapSlice(s.More, func(a PeerAddress) membership.PeerAddress { return membership.PeerAddress(a) }),
		Observer: s.Observer,
		Client:   s.Client,
		Group:    s.Group,
		Weight:   s.Weight,
	}
}

func serverSpecOf(s membership.ServerSpec) ServerSpec {
	return ServerSpec{
		ID:       s.ID,
		Peer:     s.Peer,
		Election: s.Election,
		More:     mapSlice(s.More, func(a membership.PeerAddress) PeerAddress { return PeerAddress(a) }),
		Observer: s.Observer,
		Client:   s.Client,
		Group:    s.Group,
		Weight:   s.Weight,
	}
}

func (m Membership) internal() membership.Membership {
	return membership.Membership{
		Servers: mapSlice(m.Servers, ServerSpec.internal),
		Version: m.Version,
	}
}

func membershipOf(m membership.Membership) Membership {
	return Membership{
		Servers: mapSlice(m.Servers, serverSpecOf),
		Version: m.Version,
	}
}

func (s AuthScheme) internal() servercfg.AuthScheme {
	out := servercfg.AuthScheme{Valid: s.Valid, Matches: s.Matches}
	if s.Authenticate != nil {
		out.Authenticate = func(from servercfg.AuthPeer, credential []byte) ([]string, error) {
			return s.Authenticate(AuthPeer(from), credential)
		}
	}
	return out
}

func authSchemeOf(s servercfg.AuthScheme) AuthScheme {
	out := AuthScheme{Valid: s.Valid, Matches: s.Matches}
	if s.Authenticate != nil {
		out.Authenticate = func(from AuthPeer, credential []byte) ([]string, error) {
			return s.Authenticate(servercfg.AuthPeer(from), credential)
		}
	}
	return out
}

func internalMayWrite(may func([]ID, Perm, string) bool) func([]jute.ID, int32, string) bool {
	if may == nil {
		return nil
	}
	return func(who []jute.ID, perm int32, path string) bool {
		return may(mapSlice(who, func(id jute.ID) ID { return ID(id) }), Perm(perm), path)
	}
}

func mayWriteOf(may func([]jute.ID, int32, string) bool) func([]ID, Perm, string) bool {
	if may == nil {
		return nil
	}
	return func(who []ID, perm Perm, path string) bool {
		return may(mapSlice(who, func(id ID) jute.ID { return jute.ID(id) }), int32(perm), path)
	}
}

func statsOf(s stats.Stats) Stats {
	return Stats{
		Status:          ServerStatus(s.Status),
		Uptime:          s.Uptime,
		LeaderUptime:    s.LeaderUptime,
		PacketsReceived: s.PacketsReceived, PacketsSent: s.PacketsSent,
		BytesReceived: s.BytesReceived, BytesSent: s.BytesSent,
		Connections:       s.Connections,
		Outstanding:       s.Outstanding,
		UnreadBytes:       s.UnreadBytes,
		ReadLatency:       Distribution(s.ReadLatency),
		WriteLatency:      Distribution(s.WriteLatency),
		LastResponseBytes: s.LastResponseBytes, MinResponseBytes: s.MinResponseBytes, MaxResponseBytes: s.MaxResponseBytes,
		ConnectionsRejected:   s.ConnectionsRejected,
		ConnectionsDropped:    s.ConnectionsDropped,
		ConnectionRequests:    s.ConnectionRequests,
		SessionsRevalidated:   s.SessionsRevalidated,
		AuthFailures:          s.AuthFailures,
		TLSFailures:           s.TLSFailures,
		LargeRequestsRejected: s.LargeRequestsRejected,
		SessionsExpired:       s.SessionsExpired,
		Znodes:                s.Znodes, Ephemerals: s.Ephemerals, Sessions: s.Sessions,
		DataBytes:                s.DataBytes,
		Watches:                  s.Watches,
		WatchedPaths:             s.WatchedPaths,
		WatchingConnections:      s.WatchingConnections,
		WatchBytes:               s.WatchBytes,
		EventBytes:               s.EventBytes,
		NodeCreatedWatches:       Distribution(s.NodeCreatedWatches),
		NodeDeletedWatches:       Distribution(s.NodeDeletedWatches),
		NodeChangedWatches:       Distribution(s.NodeChangedWatches),
		NodeChildrenWatches:      Distribution(s.NodeChildrenWatches),
		ProposalLatency:          Distribution(s.ProposalLatency),
		ProposalAckLatency:       Distribution(s.ProposalAckLatency),
		QuorumAckLatency:         Distribution(s.QuorumAckLatency),
		CommitPropagationLatency: Distribution(s.CommitPropagationLatency),
		PropagationLatency:       Distribution(s.PropagationLatency),
		Proposals:                s.Proposals, Commits: s.Commits,
		LastProposalBytes: s.LastProposalBytes, MinProposalBytes: s.MinProposalBytes, MaxProposalBytes: s.MaxProposalBytes,
		Learners:           s.Learners,
		SyncedFollowers:    s.SyncedFollowers,
		SyncedObservers:    s.SyncedObservers,
		QuorumSize:         s.QuorumSize,
		DiffsSent:          s.DiffsSent,
		SnapshotsSent:      s.SnapshotsSent,
		LearnerCommits:     s.LearnerCommits,
		PendingSyncs:       s.PendingSyncs,
		LocalSessions:      s.LocalSessions,
		Lookings:           s.Lookings,
		ElectionTime:       Distribution(s.ElectionTime),
		LeaderElectionTime: Distribution(s.LeaderElectionTime),
		LoadTime:           Distribution(s.LoadTime),
		FsyncTime:          Distribution(s.FsyncTime),
		BatchSize:          Distribution(s.BatchSize),
		SnapshotTime:       Distribution(s.SnapshotTime),
		Snapshots:          s.Snapshots,
		SnapshotErrors:     s.SnapshotErrors,
		DigestMismatches:   s.DigestMismatches,
		HistoriesSetAside:  s.HistoriesSetAside,
		FilesOpen:          s.FilesOpen, FilesMax: s.FilesMax,
		LastSnapshot:   s.LastSnapshot,
		LastSnapshotAt: s.LastSnapshotAt,
		Disk:           s.Disk,
		DiskFreeBytes:  s.DiskFreeBytes,
		Repairing:      s.Repairing,
		Repairs:        s.Repairs,
		Quotas:         mapSlice(s.Quotas, func(q stats.QuotaStats) QuotaStats { return QuotaStats(q) }),
	}
}

// mapArgument returns a callback that applies f to its argument, and passes the result on. A nil callback stays nil.
func mapArgument[From, To any](callback func(To), f func(From) To) func(From) {
	if callback == nil {
		return nil
	}
	return func(v From) { callback(f(v)) }
}

// mapValues applies f to each value. A nil map stays nil.
func mapValues[From, To any](all map[string]From, f func(From) To) map[string]To {
	if all == nil {
		return nil
	}
	out := make(map[string]To, len(all))
	for key, v := range all {
		out[key] = f(v)
	}
	return out
}

// mapSlice applies f to each element. A nil slice stays nil.
func mapSlice[From, To any](all []From, f func(From) To) []To {
	if all == nil {
		return nil
	}
	out := make([]To, len(all))
	for i, v := range all {
		out[i] = f(v)
	}
	return out
}
