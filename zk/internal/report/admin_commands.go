package report

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
)

// This file renders the responses to the AdminServer's commands, with Apache ZooKeeper's field names and order.
// admin.go lists the commands.
//
// State is what the server has gathered for the command, and an object is a JSON object with ordered fields. A field
// with a constant value has no counterpart here, and is kept for tools that expect it.

// adminEmpty is the response of a command that has nothing to report.
func (*State) adminEmpty() object { return nil }

func (s *State) adminConfiguration() object {
	c := s.settings()
	a := object{
		{"client_port", c.clientPort},
		{"data_dir", c.dataDir},
		{"data_log_dir", c.logDir},
		{"tick_time", c.tickMillis},
		{"max_client_cnxns", c.cnxnsMax},
		{"min_session_timeout", c.minMS},
		{"max_session_timeout", c.maxMS},
		{"server_id", s.cfg.ID},
		{"client_port_listen_backlog", -1},
	}
	if c.securePort > 0 {
		a = slices.Insert(a, 1, field{"secure_client_port", c.securePort})
	}
	return a
}

// adminInfo returns the fields of ZooKeeper's ServerCnxn.getConnectionInfo.
func (i ConnInfo) adminInfo(detail connDetail) object {
	a := object{
		{"remote_socket_address", "/" + i.Remote},
		{"interest_ops", i.interestOps()},
		{"outstanding_requests", i.Queued},
		{"packets_received", i.Received},
		{"packets_sent", i.Sent},
	}
	if detail == withSession && i.Session != 0 {
		a = append(a, object{
			{"session_id", i.Session},
			{"last_operation", i.LastOp},
			{"established", i.Established.UnixMilli()},
			{"session_timeout", i.Timeout.Milliseconds()},
			{"last_cxid", i.LastXid},
			{"last_zxid", i.LastZxid},
			{"last_response_time", i.LastResponse},
			{"last_latency", i.LastLatency},
			{"min_latency", i.MinLatency},
			{"avg_latency", i.AvgLatency},
			{"max_latency", i.MaxLatency},
		}...)
	}
	return a
}

// adminConnectionLists returns the connections without TLS, and those with it.
func (s *State) adminConnectionLists(detail connDetail) (plain, secure []object) {
	plain, secure = []object{}, []object{}
	for _, c := range s.Connections {
		if c.TLS {
			secure = append(secure, c.adminInfo(detail))
		} else {
			plain = append(plain, c.adminInfo(detail))
		}
	}
	return plain, secure
}

func (s *State) adminConnections() object {
	plain, secure := s.adminConnectionLists(withSession)
	return object{{"connections", plain}, {"secure_connections", secure}}
}

func (s *State) adminDirs() object {
	data, log := s.dirBytes()
	return object{{"datadir_size", data}, {"logdir_size", log}}
}

func (s *State) adminDisk() object {
	st := &s.Stats
	problem := ""
	if err := s.DiskProblem; err != nil {
		problem = err.Error()
	}
	return object{
		{"state", st.Disk},
		{"problem", problem},
		{"stepped_aside", s.SteppedAside},
		{"free_bytes", st.DiskFreeBytes},
		{"repairing", st.Repairing},
		{"repairs", st.Repairs},
	}
}

func (s *State) adminDump() object {
	sets := s.Expiries
	times := make(map[string][]int64) // empty unless the server leads
	for at, ids := range sets {
		times[strconv.FormatInt(at.UnixMilli(), 10)] = ids
	}
	paths := make(map[string][]string)
	for id, p := range s.ephemerals() {
		paths[strconv.FormatInt(id, 10)] = p
	}
	return object{{"expiry_time_to_session_ids", times}, {"session_id_to_ephemeral_paths", paths}}
}

func (s *State) adminEnvironment() object {
	var a object
	for _, e := range environment() {
		a = append(a, field{e[0], e[1]})
	}
	return a
}

func (s *State) adminTraceMask() object {
	return object{{"tracemask", s.traceMask}}
}

func (s *State) adminHash() object {
	digests := []object{}
	for _, d := range s.Digests {
		digests = append(digests, object{{"zxid", fmt.Sprintf("%x", uint64(d.Zxid))}, {"digest", fmt.Sprintf("%x", d.Digest)}})
	}
	return object{{"digests", digests}}
}

func (s *State) adminInitial() object {
	return object{{"initial_configuration", nil}}
}

func (s *State) adminReadOnly() object {
	return object{{"read_only", s.Status.State == stats.ReadOnlyState}}
}

func (s *State) adminLastSnapshot() object {
	st := &s.Stats
	at := int64(-1)
	if !st.LastSnapshotAt.IsZero() {
		at = st.LastSnapshotAt.Unix()
	}
	return object{{"zxid", fmt.Sprintf("%x", uint64(st.LastSnapshot))}, {"timestamp", at}}
}

func (s *State) adminLeader() object {
	st := s.Status
	host := ""
	if leader, ok := s.Membership.Member(st.Leader); ok {
		host, _, _ = net.SplitHostPort(leader.Peer)
	}
	return object{{"is_leader", st.Leader == st.ID && st.Leader != 0}, {"leader_id", st.Leader}, {"leader_ip", host}}
}

func (s *State) adminMonitor() object {
	st := &s.Stats
	var a object
	for _, m := range monitorLines(st) {
		if m.text {
			a = append(a, field{m.name, m.value})
		} else {
			a = append(a, field{m.name, number(m.value)})
		}
	}
	return a
}

func (s *State) adminObservers() object {
	observers := []object{}
	members := s.Membership.Servers
	for _, m := range members {
		queued, synced := s.LearnerQueues[m.ID]
		if !m.Observer || !synced {
			continue
		}
		observers = append(observers, object{
			{"remote_socket_address", m.Peer}, {"sid", m.ID}, {"queued_packets_size", queued},
		})
	}
	return object{{"synced_observers", len(observers)}, {"observers", observers}}
}

// adminBuffers returns the last, least and greatest size of requests or replies.
func adminBuffers(last, least, most int64) object {
	return object{{"last_buffer_size", last}, {"min_buffer_size", least}, {"max_buffer_size", most}}
}

func (s *State) adminServerStats() object {
	st := &s.Stats
	l := st.Latency() // in microseconds; the response has milliseconds
	data, log := s.dirBytes()
	responses := adminBuffers(st.LastResponseBytes, st.MinResponseBytes, st.MaxResponseBytes)
	a := object{
		{"version", version},
		{"read_only", st.Status.State == stats.ReadOnlyState},
		{"server_stats", object{
			{"packets_sent", st.PacketsSent},
			{"packets_received", st.PacketsReceived},
			{"fsync_threshold_exceed_count", 0},
			{"client_response_stats", responses},
			{"provider_null", false},
			{"server_state", st.Status.State},
			{"data_dir_size", data},
			{"log_dir_size", log},
			{"last_processed_zxid", st.Status.Zxid},
			{"outstanding_requests", st.Outstanding},
			{"avg_latency", number(javaDouble(round4(l.Avg() / 1000)))},
			{"max_latency", l.Max / 1000},
			{"min_latency", l.Min / 1000},
			{"num_alive_client_connections", st.Connections},
			{"uptime", st.Uptime.Milliseconds()},
			{"auth_failed_count", st.AuthFailures},
			{"non_mtlsremote_conn_count", 0},
			{"non_mtlslocal_conn_count", 0},
		}},
		{"client_response", responses},
	}
	if st.Status.State == "leader" {
		a = append(a, field{"proposal_stats", adminBuffers(st.LastProposalBytes, st.MinProposalBytes, st.MaxProposalBytes)})
	}
	return append(a, field{"node_count", st.Znodes})
}

func (s *State) adminStats() object {
	plain, secure := s.adminConnectionLists(trafficOnly)
	return append(s.adminServerStats(), field{"connections", plain}, field{"secure_connections", secure})
}

func (s *State) adminVotingView() object {
	var view object
	members := s.Membership.Servers
	for _, m := range slices.SortedFunc(slices.Values(members), func(a, b membership.ServerSpec) int { return cmp.Compare(a.ID, b.ID) }) {
		if m.Observer {
			continue
		}
		servers, elections := peerAddresses(m)
		view = append(view, field{strconv.FormatInt(m.ID, 10), object{
			{"server_addresses", servers}, {"election_addresses", elections}, {"client_address", m.Client}, {"learner_type", "participant"},
		}})
	}
	return object{{"current_config", view}}
}

func (s *State) adminWatchSummary() object {
	st := &s.Stats
	return object{{"num_connections", st.WatchingConnections}, {"num_paths", st.WatchedPaths}, {"num_total_watches", st.Watches}}
}

func (s *State) adminWatches() object {
	sessions := s.WatchedPaths
	all := make(map[string][]string)
	for id, paths := range sessions {
		all[strconv.FormatInt(id, 10)] = paths
	}
	return object{{"session_id_to_watched_paths", all}}
}

func (s *State) adminWatchesByPath() object {
	paths := s.WatchingSessions
	for _, ids := range paths {
		slices.Sort(ids)
	}
	return object{{"path_to_session_ids", paths}}
}

// adminAddress returns a server's addresses with the fields of ZooKeeper's class MultipleAddresses.
func adminAddress(all []string) object {
	var wildcards, hosts []string
	var ports []int
	for _, a := range all {
		host, port, _ := net.SplitHostPort(a)
		wildcards = append(wildcards, "0.0.0.0:"+port)
		hosts = append(hosts, host)
		ports = append(ports, membership.PortOf(a))
	}
	first := all[0]
	return object{
		{"empty", false},
		{"all_addresses", all},
		{"all_reachable_addresses", all},
		{"one", first},
		{"reachable_address", first},
		{"wildcard_addresses", wildcards},
		{"all_ports", ports},
		{"all_host_strings", hosts},
		{"all_reachable_addresses_or_all", all},
		{"reachable_or_one", first},
	}
}

func (s *State) adminZabState() object {
	st := s.Status
	a := object{{"myid", st.ID}, {"is_leader", st.Leader == st.ID && st.Leader != 0}}
	voting := true
	if m, ok := s.Membership.Member(st.ID); ok {
		voting = !m.Observer
		peers, elections := peerAddresses(m)
		var client any
		if m.Client != "" {
			client = m.Client
		}
		a = append(a, field{"quorum_address", adminAddress(peers)}, field{"election_address", adminAddress(elections)}, field{"client_address", client})
	}
	state := "broadcast"
	if st.State == "looking" {
		state = "election"
	}
	return append(a, object{
		{"voting", voting},
		{"last_zxid", fmt.Sprintf("0x%x", uint64(st.Zxid))},
		{"zab_epoch", uint64(st.Zxid) >> 32},
		{"zab_counter", uint64(st.Zxid) & 0xffffffff},
		{"zabstate", state},
	}...)
}

// peerAddresses returns all quorum and election addresses of a server.
func peerAddresses(m membership.ServerSpec) (quorum, election []string) {
	quorum = []string{m.Peer}
	election = []string{cmp.Or(m.Election, m.Peer)}
	for _, more := range m.More {
		quorum = append(quorum, more.Peer)
		election = append(election, more.Election)
	}
	return quorum, election
}
