package report

import (
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/stats"
)

// This file lists the metrics of Apache ZooKeeper that the server measures, without their prefix "zk_" and in the order
// of the four-letter word mntr. mntr, the AdminServer, /metrics and the manual all take them from here.

// scope says which servers report a gauge.
type scope int

const (
	everywhere scope = iota
	inEnsemble
	onLeader
)

type gauge struct {
	name  string
	scope scope
	value func(*stats.Stats) float64
}

// gauges returns the gauges of a server in a state such as "leader" or "standalone". Stats has latencies in
// microseconds, and ZooKeeper reports milliseconds.
func gauges(state string) []gauge {
	all := []gauge{
		{"ephemerals_count", everywhere, func(s *stats.Stats) float64 { return float64(s.Ephemerals) }},
		{"num_alive_connections", everywhere, func(s *stats.Stats) float64 { return float64(s.Connections) }},
		{"avg_latency", everywhere, func(s *stats.Stats) float64 { return round4(s.Latency().Avg() / 1000) }},
		{"min_proposal_size", onLeader, func(s *stats.Stats) float64 { return float64(s.MinProposalBytes) }},
		{"outstanding_requests", everywhere, func(s *stats.Stats) float64 { return float64(s.Outstanding) }},
		{"znode_count", everywhere, func(s *stats.Stats) float64 { return float64(s.Znodes) }},
		{"global_sessions", everywhere, func(s *stats.Stats) float64 { return float64(s.Sessions) }},
		{"last_client_response_size", everywhere, func(s *stats.Stats) float64 { return float64(s.LastResponseBytes) }},
		{"packets_sent", everywhere, func(s *stats.Stats) float64 { return float64(s.PacketsSent) }},
		{"packets_received", everywhere, func(s *stats.Stats) float64 { return float64(s.PacketsReceived) }},
		{"max_proposal_size", onLeader, func(s *stats.Stats) float64 { return float64(s.MaxProposalBytes) }},
		{"max_client_response_size", everywhere, func(s *stats.Stats) float64 { return float64(s.MaxResponseBytes) }},
		{"synced_followers", onLeader, func(s *stats.Stats) float64 { return float64(s.SyncedFollowers) }},
		{"connection_drop_probability", everywhere, never},
		{"watch_count", everywhere, func(s *stats.Stats) float64 { return float64(s.Watches) }},
		{"synced_non_voting_followers", onLeader, func(s *stats.Stats) float64 { return float64(s.Learners - s.SyncedFollowers - s.SyncedObservers) }},
		{"synced_observers", onLeader, func(s *stats.Stats) float64 { return float64(s.SyncedObservers) }},
		{"auth_failed_count", everywhere, func(s *stats.Stats) float64 { return float64(s.AuthFailures) }},
		{"min_latency", everywhere, func(s *stats.Stats) float64 { return float64(s.Latency().Min / 1000) }},
		{"max_file_descriptor_count", everywhere, func(s *stats.Stats) float64 { return float64(s.FilesMax) }},
		{"approximate_data_size", everywhere, func(s *stats.Stats) float64 { return float64(s.DataBytes) }},
		{"open_file_descriptor_count", everywhere, func(s *stats.Stats) float64 { return float64(s.FilesOpen) }},
		{"last_proposal_size", onLeader, func(s *stats.Stats) float64 { return float64(s.LastProposalBytes) }},
		{"pending_syncs", onLeader, func(s *stats.Stats) float64 { return float64(s.PendingSyncs) }},
		{"leader_uptime", onLeader, func(s *stats.Stats) float64 { return float64(s.LeaderUptime.Milliseconds()) }},
		{"local_sessions", everywhere, func(s *stats.Stats) float64 { return float64(s.LocalSessions) }},
		{"uptime", everywhere, func(s *stats.Stats) float64 { return float64(s.Uptime.Milliseconds()) }},
		{"max_latency", everywhere, func(s *stats.Stats) float64 { return float64(s.Latency().Max / 1000) }},
		{"learners", onLeader, func(s *stats.Stats) float64 { return float64(s.Learners) }},
		{"min_client_response_size", everywhere, func(s *stats.Stats) float64 { return float64(s.MinResponseBytes) }},
		{"quorum_size", inEnsemble, func(s *stats.Stats) float64 { return float64(s.QuorumSize) }},
	}
	return slices.DeleteFunc(all, func(g gauge) bool {
		return (g.scope == onLeader && state != "leader") || (g.scope == inEnsemble && state == "standalone")
	})
}

type counter struct {
	name  string
	value func(*stats.Stats) float64
}

func counters() []counter {
	return []counter{
		{"watch_bytes", func(s *stats.Stats) float64 { return float64(s.EventBytes) }},
		{"stale_requests_dropped", never},
		{"throttled_ops", never},
		{"connection_rejected", func(s *stats.Stats) float64 { return float64(s.ConnectionsRejected) }},
		{"dead_watchers_queued", never},
		{"stale_requests", never},
		{"connection_drop_count", func(s *stats.Stats) float64 { return float64(s.ConnectionsDropped) }},
		{"bytes_received_count", func(s *stats.Stats) float64 { return float64(s.BytesReceived) }},
		{"add_dead_watcher_stall_time", never},
		{"request_throttle_wait_count", never},
		{"prep_processor_request_queued", func(s *stats.Stats) float64 { return float64(s.Proposals) }},
		{"stale_replies", never},
		{"response_bytes", func(s *stats.Stats) float64 { return float64(s.BytesSent) }},
		{"diff_count", func(s *stats.Stats) float64 { return float64(s.DiffsSent) }},
		{"connection_revalidate_count", func(s *stats.Stats) float64 { return float64(s.SessionsRevalidated) }},
		{"quit_leading_due_to_disloyal_voter", never},
		{"unrecoverable_error_count", never},
		{"unsuccessful_handshake", func(s *stats.Stats) float64 { return float64(s.TLSFailures) }},
		{"commit_count", func(s *stats.Stats) float64 { return float64(s.Commits) }},
		{"proposal_count", func(s *stats.Stats) float64 { return float64(s.Proposals) }},
		{"large_requests_rejected", func(s *stats.Stats) float64 { return float64(s.LargeRequestsRejected) }},
		{"restore_error_count", never},
		{"looking_count", func(s *stats.Stats) float64 { return float64(s.Lookings) }},
		{"snapshot_rate_limited_count", never},
		// This counts the entries that were made durable here and proposed by another server.
		{"learner_proposal_received_count", func(s *stats.Stats) float64 { return float64(max(0, s.BatchSize.Sum-s.Proposals)) }},
		{"digest_mismatches_count", func(s *stats.Stats) float64 { return float64(s.DigestMismatches) }},
		{"dead_watchers_cleared", never},
		{"learner_commit_received_count", func(s *stats.Stats) float64 { return float64(s.LearnerCommits) }},
		{"snapshot_error_count", func(s *stats.Stats) float64 { return float64(s.SnapshotErrors) }},
		{"connection_request_count", func(s *stats.Stats) float64 { return float64(s.ConnectionRequests) }},
		{"snap_count", func(s *stats.Stats) float64 { return float64(s.SnapshotsSent) }},
		{"stale_sessions_expired", func(s *stats.Stats) float64 { return float64(s.SessionsExpired) }},
		{"restore_rate_limited_count", never},
		{"sync_processor_request_queued", func(s *stats.Stats) float64 { return float64(s.BatchSize.Sum) }},
		{"tls_handshake_exceeded", never},
		{"revalidate_count", func(s *stats.Stats) float64 { return float64(s.SessionsRevalidated) }},
	}
}

// never is the value of a metric for something that cannot happen here, such as a throttled request.
func never(*stats.Stats) float64 { return 0 }

type summary struct {
	name        string
	scale       float64 // divides the values of Stats to give ZooKeeper's unit
	percentiles bool    // ZooKeeper reports them for this metric
	value       func(*stats.Stats) stats.Distribution
}

func summaries() []summary {
	const microsPerMilli = 1000 // ZooKeeper's times are in ms
	return []summary{
		{"leader_unavailable_time", microsPerMilli, false, func(s *stats.Stats) stats.Distribution { return s.LeaderElectionTime }},
		{"node_created_watch_count", 1, false, func(s *stats.Stats) stats.Distribution { return s.NodeCreatedWatches }},
		{"node_deleted_watch_count", 1, false, func(s *stats.Stats) stats.Distribution { return s.NodeDeletedWatches }},
		{"fsynctime", microsPerMilli, false, func(s *stats.Stats) stats.Distribution { return s.FsyncTime }},
		{"snapshottime", microsPerMilli, false, func(s *stats.Stats) stats.Distribution { return s.SnapshotTime }},
		{"unavailable_time", microsPerMilli, false, func(s *stats.Stats) stats.Distribution { return s.ElectionTime }},
		{"dbinittime", microsPerMilli, false, func(s *stats.Stats) stats.Distribution { return s.LoadTime }},
		{"election_time", microsPerMilli, false, func(s *stats.Stats) stats.Distribution { return s.ElectionTime }},
		{"sync_processor_batch_size", 1, false, func(s *stats.Stats) stats.Distribution { return s.BatchSize }},
		{"node_children_watch_count", 1, false, func(s *stats.Stats) stats.Distribution { return s.NodeChildrenWatches }},
		{"node_changed_watch_count", 1, false, func(s *stats.Stats) stats.Distribution { return s.NodeChangedWatches }},
		{"updatelatency", microsPerMilli, true, func(s *stats.Stats) stats.Distribution { return s.WriteLatency }},
		{"readlatency", microsPerMilli, true, func(s *stats.Stats) stats.Distribution { return s.ReadLatency }},
		{"quorum_ack_latency", microsPerMilli, true, func(s *stats.Stats) stats.Distribution { return s.QuorumAckLatency }},
		{"commit_propagation_latency", microsPerMilli, true, func(s *stats.Stats) stats.Distribution { return s.CommitPropagationLatency }},
		{"proposal_ack_creation_latency", microsPerMilli, true, func(s *stats.Stats) stats.Distribution { return s.ProposalAckLatency }},
		{"proposal_latency", microsPerMilli, true, func(s *stats.Stats) stats.Distribution { return s.ProposalLatency }},
		{"propagation_latency", microsPerMilli, true, func(s *stats.Stats) stats.Distribution { return s.PropagationLatency }},
	}
}
