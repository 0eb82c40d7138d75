package report

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

func (rep *Reporter) adminConfiguration() object {
	c := rep.settings()
	a := object{
		{"client_port", c.clientPort},
		{"data_dir", c.dataDir},
		{"data_log_dir", c.logDir},
		{"tick_time", c.tickMillis},
		{"max_client_cnxns", c.cnxnsMax},
		{"min_session_timeout", c.minMS},
		{"max_session_timeout", c.maxMS},
		{"server_id", rep.src.Config.ID},
		{"client_port_listen_backlog", -1},
	}
	if c.securePort > 0 {
		a = slices.Insert(a, 1, field{"secure_client_port", c.securePort})
	}
	return a
}

func (rep *Reporter) adminConnectionReset() object {
	rep.src.ResetConnections()
	return nil
}

func (rep *Reporter) adminStatReset() object {
	rep.src.ResetStats()
	return nil
}

// adminInfo returns the fields of ZooKeeper's ServerCnxn.getConnectionInfo.
func (i ConnInfo) adminInfo(brief bool) object {
	a := object{
		{"remote_socket_address", "/" + i.Remote},
		{"interest_ops", i.interestOps()},
		{"outstanding_requests", i.Queued},
		{"packets_received", i.Received},
		{"packets_sent", i.Sent},
	}
	if !brief && i.Session != 0 {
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
func (rep *Reporter) adminConnectionLists(brief bool) (plain, secure []object) {
	plain, secure = []object{}, []object{}
	for _, c := range rep.src.Connections() {
		if c.TLS {
			secure = append(secure, c.adminInfo(brief))
		} else {
			plain = append(plain, c.adminInfo(brief))
		}
	}
	return plain, secure
}

func (rep *Reporter) adminConnections() object {
	plain, secure := rep.adminConnectionLists(false)
	return object{{"connections", plain}, {"secure_connections", secure}}
}

func (rep *Reporter) adminDirs() object {
	data, log := rep.dirBytes()
	return object{{"datadir_size", data}, {"logdir_size", log}}
}

func (rep *Reporter) adminDisk() object {
	st := rep.src.Stats()
	problem := ""
	if err := rep.src.DiskProblem(); err != nil {
		problem = err.Error()
	}
	return object{
		{"state", st.Disk},
		{"problem", problem},
		{"stepped_aside", rep.src.SteppedAside()},
		{"free_bytes", st.DiskFreeBytes},
		{"repairing", st.Repairing},
		{"repairs", st.Repairs},
	}
}

func (rep *Reporter) adminDump() object {
	sets, _ := rep.src.Expiries()
	times := make(map[string][]int64) // empty unless the server leads
	for at, ids := range sets {
		times[strconv.FormatInt(at.UnixMilli(), 10)] = ids
	}
	paths := make(map[string][]string)
	for id, p := range rep.ephemerals() {
		paths[strconv.FormatInt(id, 10)] = p
	}
	return object{{"expiry_time_to_session_ids", times}, {"session_id_to_ephemeral_paths", paths}}
}

func (rep *Reporter) adminEnvironment() object {
	var a object
	for _, e := range environment() {
		a = append(a, field{e[0], e[1]})
	}
	return a
}

func (rep *Reporter) adminTraceMask() object {
	return object{{"tracemask", cmp.Or(rep.traceMask.Load(), traceMaskDefault)}}
}

func (rep *Reporter) adminHash() object {
	digests := []object{}
	for _, d := range rep.src.Digests() {
		digests = append(digests, object{{"zxid", fmt.Sprintf("%x", uint64(d.Zxid))}, {"digest", fmt.Sprintf("%x", d.Digest)}})
	}
	return object{{"digests", digests}}
}

func (rep *Reporter) adminInitial() object {
	return object{{"initial_configuration", nil}}
}

func (rep *Reporter) adminReadOnly() object {
	return object{{"read_only", rep.src.Status().State == stats.ReadOnlyState}}
}

func (rep *Reporter) adminLastSnapshot() object {
	st := rep.src.QuickStats()
	at := int64(-1)
	if !st.LastSnapshotAt.IsZero() {
		at = st.LastSnapshotAt.Unix()
	}
	return object{{"zxid", fmt.Sprintf("%x", uint64(st.LastSnapshot))}, {"timestamp", at}}
}

func (rep *Reporter) adminLeader() object {
	st := rep.src.Status()
	a := object{{"is_leader", st.Leader == st.ID && st.Leader != 0}, {"leader_id", st.Leader}, {"leader_ip", ""}}
	members := rep.src.Membership().Servers
	for _, m := range members {
		if m.ID == st.Leader {
			host, _, _ := net.SplitHostPort(m.Peer)
			a[2].value = host
		}
	}
	return a
}

func (rep *Reporter) adminMonitor() object {
	st := rep.src.Stats()
	var a object
	for _, m := range monitorLines(&st) {
		if m.text {
			a = append(a, field{m.name, m.value})
		} else {
			a = append(a, field{m.name, number(m.value)})
		}
	}
	return a
}

func (rep *Reporter) adminObservers() object {
	observers := []object{}
	learners := rep.src.SyncedLearners()
	members := rep.src.Membership().Servers
	for _, m := range members {
		if !m.Observer || !slices.Contains(learners, zab.ServerID(m.ID)) {
			continue
		}
		observers = append(observers, object{
			{"remote_socket_address", m.Peer}, {"sid", m.ID}, {"queued_packets_size", rep.src.QueuedBytes(zab.ServerID(m.ID))},
		})
	}
	return object{{"synced_observers", len(observers)}, {"observers", observers}}
}

// adminBuffers returns the last, least and greatest size of requests or replies.
func adminBuffers(last, least, most int64) object {
	return object{{"last_buffer_size", last}, {"min_buffer_size", least}, {"max_buffer_size", most}}
}

func (rep *Reporter) adminServerStats() object {
	st := rep.src.QuickStats()
	l := st.Latency()
	data, log := rep.dirBytes()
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

func (rep *Reporter) adminStats() object {
	plain, secure := rep.adminConnectionLists(true)
	return append(rep.adminServerStats(), field{"connections", plain}, field{"secure_connections", secure})
}

// adminProperties returns nothing, because the server has no Java system properties.
func (rep *Reporter) adminProperties() object { return nil }

func (rep *Reporter) adminVotingView() object {
	var view object
	members := rep.src.Membership().Servers
	for _, m := range slices.SortedFunc(slices.Values(members), func(a, b membership.ServerSpec) int { return cmp.Compare(a.ID, b.ID) }) {
		if m.Observer {
			continue
		}
		servers := []string{m.Peer}
		elections := []string{cmp.Or(m.Election, m.Peer)}
		for _, more := range m.More {
			servers = append(servers, more.Peer)
			elections = append(elections, more.Election)
		}
		view = append(view, field{strconv.FormatInt(m.ID, 10), object{
			{"server_addresses", servers}, {"election_addresses", elections}, {"client_address", m.Client}, {"learner_type", "participant"},
		}})
	}
	return object{{"current_config", view}}
}

func (rep *Reporter) adminWatchSummary() object {
	st := rep.src.QuickStats()
	return object{{"num_connections", st.WatchingConnections}, {"num_paths", st.WatchedPaths}, {"num_total_watches", st.Watches}}
}

func (rep *Reporter) adminWatches() object {
	sessions, _ := rep.src.Watches()
	all := make(map[string][]string)
	for id, paths := range sessions {
		all[strconv.FormatInt(id, 10)] = paths
	}
	return object{{"session_id_to_watched_paths", all}}
}

func (rep *Reporter) adminWatchesByPath() object {
	_, paths := rep.src.Watches()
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
		wildcards, hosts, ports = append(wildcards, "0.0.0.0:"+port), append(hosts, host), append(ports, membership.PortOf(a))
	}
	first := strings.Join(all[:1], "")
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

func (rep *Reporter) adminZabState() object {
	st := rep.src.Status()
	a := object{{"myid", st.ID}, {"is_leader", st.Leader == st.ID && st.Leader != 0}}
	members := rep.src.Membership().Servers
	voting := true
	for _, m := range members {
		if m.ID != st.ID {
			continue
		}
		voting = !m.Observer
		peers := []string{m.Peer}
		elections := []string{cmp.Or(m.Election, m.Peer)}
		for _, more := range m.More {
			peers = append(peers, more.Peer)
			elections = append(elections, more.Election)
		}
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
