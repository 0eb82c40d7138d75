package report

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
)

// This file renders the responses to the four-letter words, in Apache ZooKeeper's formats. words.go lists the words.

func (s *State) commandGtmk(b *strings.Builder) { b.WriteString(strconv.FormatInt(s.traceMask, 10)) }

func (s *State) commandSrvr(b *strings.Builder) {
	fmt.Fprintf(b, "Zookeeper version: %s\n", version)
	s.appendServerStats(b)
}

// appendServerStats appends the common end of srvr and stat.
func (s *State) appendServerStats(b *strings.Builder) {
	st := &s.Stats
	l := st.Latency() // in microseconds; the response has milliseconds
	fmt.Fprintf(b, "Latency min/avg/max: %d/%s/%d\n", l.Min/1000, javaDouble(round4(l.Avg()/1000)), l.Max/1000)
	fmt.Fprintf(b, "Received: %d\nSent: %d\n", st.PacketsReceived, st.PacketsSent)
	fmt.Fprintf(b, "Connections: %d\nOutstanding: %d\n", st.Connections, st.Outstanding)
	fmt.Fprintf(b, "Zxid: 0x%x\nMode: %s\nNode count: %d\n", uint64(st.Status.Zxid), st.Status.State, st.Znodes)
	if st.Status.State == "leader" {
		fmt.Fprintf(b, "Proposal sizes last/min/max: %d/%d/%d\n", st.LastProposalBytes, st.MinProposalBytes, st.MaxProposalBytes)
	}
}

func (s *State) commandStat(b *strings.Builder) {
	fmt.Fprintf(b, "Zookeeper version: %s\nClients:\n", version)
	for _, c := range s.Connections {
		c.append(b, trafficOnly)
	}
	b.WriteByte('\n')
	s.appendServerStats(b)
}

func (s *State) commandCons(b *strings.Builder) {
	for _, c := range s.Connections {
		c.append(b, withSession)
	}
	b.WriteByte('\n')
}

// append writes a connection's line, as ServerCnxn.dumpConnectionInfo does.
func (i ConnInfo) append(b *strings.Builder, detail connDetail) {
	fmt.Fprintf(b, " /%s[%d](queued=%d,recved=%d,sent=%d", i.Remote, i.interestOps(), i.Queued, i.Received, i.Sent)
	if detail == withSession && i.Session != 0 {
		fmt.Fprintf(b, ",sid=0x%x,lop=%s,est=%d,to=%d", uint64(i.Session), i.LastOp, i.Established.UnixMilli(), i.Timeout.Milliseconds())
		if i.LastXid >= 0 {
			fmt.Fprintf(b, ",lcxid=0x%x", i.LastXid)
		}
		fmt.Fprintf(b, ",lzxid=0x%x,lresp=%d,llat=%d,minlat=%d,avglat=%d,maxlat=%d",
			uint64(i.LastZxid), i.LastResponse, i.LastLatency, i.MinLatency, i.AvgLatency, i.MaxLatency)
	}
	b.WriteString(")\n")
}

func (s *State) commandMntr(b *strings.Builder) {
	st := &s.Stats
	for _, m := range monitorLines(st) {
		fmt.Fprintf(b, "zk_%s\t%s\n", escape.Name(m.name), m.value)
	}
}

func (s *State) commandConf(b *strings.Builder) {
	c := s.settings()
	fmt.Fprintf(b, "clientPort=%d\nsecureClientPort=%d\ndataDir=%s\ndataDirSize=%d\ndataLogDir=%s\ndataLogSize=%d\n",
		c.clientPort, c.securePort, c.dataDir, c.dataBytes, c.logDir, c.logBytes)
	fmt.Fprintf(b, "tickTime=%d\nmaxClientCnxns=%d\nminSessionTimeout=%d\nmaxSessionTimeout=%d\n", c.tickMillis, c.cnxnsMax, c.minMS, c.maxMS)
	fmt.Fprintf(b, "clientPortListenBacklog=-1\nserverId=%d\n", s.cfg.ID)
	if s.Status.State == "standalone" {
		return
	}
	fmt.Fprintf(b, "initLimit=%d\nsyncLimit=%d\nelectionAlg=3\nelectionPort=%d\nquorumPort=%d\npeerType=%d\n",
		c.initLimit, c.syncLimit, c.electionPort, c.quorumPort, c.peerType)
	b.WriteString("membership: \n" + c.members)
}

func (s *State) commandEnvi(b *strings.Builder) {
	b.WriteString("Environment:\n")
	for _, e := range environment() {
		fmt.Fprintf(b, "%s=%s\n", e[0], e[1])
	}
}

func (s *State) commandIsro(b *strings.Builder) {
	switch st := s.Status; {
	case st.State == stats.ReadOnlyState:
		b.WriteString("ro")
	case !st.Serving:
		b.WriteString("null")
	default:
		b.WriteString("rw")
	}
}

func (s *State) commandDirs(b *strings.Builder) {
	data, log := s.dirBytes()
	fmt.Fprintf(b, "datadir_size: %d\nlogdir_size: %d\n", data, log)
}

func (s *State) commandWchs(b *strings.Builder) {
	st := &s.Stats
	fmt.Fprintf(b, "%d connections watching %d paths\nTotal watches:%d\n", st.WatchingConnections, st.WatchedPaths, st.Watches)
}

func (s *State) commandWchc(b *strings.Builder) {
	sessions := s.WatchedPaths
	for _, id := range slices.Sorted(maps.Keys(sessions)) {
		fmt.Fprintf(b, "0x%x\n", uint64(id))
		for _, path := range sessions[id] {
			fmt.Fprintf(b, "\t%s\n", escape.Name(path))
		}
	}
	b.WriteByte('\n')
}

func (s *State) commandWchp(b *strings.Builder) {
	paths := s.WatchingSessions
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		fmt.Fprintf(b, "%s\n", escape.Name(path))
		for _, id := range slices.Sorted(slices.Values(paths[path])) {
			fmt.Fprintf(b, "\t0x%x\n", uint64(id))
		}
	}
	b.WriteByte('\n')
}

// javaDate prints a time as Java's Date does.
const javaDate = "Mon Jan 02 15:04:05 MST 2006"

// ephemerals returns the ephemeral znodes of each session that has any.
func (s *State) ephemerals() map[int64][]string {
	t := s.Tree
	all := make(map[int64][]string)
	for _, e := range t.Sessions(nil) {
		if paths, _ := t.Ephemerals(e.ID, ""); len(paths) > 0 {
			all[e.ID] = paths
		}
	}
	return all
}

func (s *State) commandDump(b *strings.Builder) {
	b.WriteString("SessionTracker dump:\n")
	if sets := s.Expiries; sets != nil { // only a leader knows when sessions expire
		n := 0
		for _, ids := range sets {
			n += len(ids)
		}
		fmt.Fprintf(b, "Session Sets (%d)/(%d):\n", len(sets), n)
		for _, at := range slices.SortedFunc(maps.Keys(sets), time.Time.Compare) {
			fmt.Fprintf(b, "%d expire at %s:\n", len(sets[at]), at.UTC().Format(javaDate))
			for _, id := range sets[at] {
				fmt.Fprintf(b, "\t0x%x\n", uint64(id))
			}
		}
	} else {
		sessions := s.Tree.Sessions(nil)
		fmt.Fprintf(b, "Global Sessions(%d):\n", len(sessions))
		for _, e := range sessions {
			fmt.Fprintf(b, "0x%x\t%dms\n", uint64(e.ID), e.Timeout)
		}
	}
	owned := s.ephemerals()
	fmt.Fprintf(b, "ephemeral nodes dump:\nSessions with Ephemerals (%d):\n", len(owned))
	for _, id := range slices.Sorted(maps.Keys(owned)) {
		fmt.Fprintf(b, "0x%x:\n", uint64(id))
		for _, path := range owned[id] {
			fmt.Fprintf(b, "\t%s\n", escape.Name(path))
		}
	}
	s.dumpConnections(b)
}

// dumpConnections lists when each connection would time out if it stayed silent, grouped by tick.
func (s *State) dumpConnections(b *strings.Builder) {
	sets := make(map[time.Time][]ConnInfo)
	all := s.Connections
	for _, i := range all {
		at := i.Deadline.Truncate(s.cfg.TickTime).Add(s.cfg.TickTime).Round(time.Millisecond)
		sets[at] = append(sets[at], i)
	}
	fmt.Fprintf(b, "Connections dump:\nConnections Sets (%d)/(%d):\n", len(sets), len(all))
	for _, at := range slices.SortedFunc(maps.Keys(sets), time.Time.Compare) {
		fmt.Fprintf(b, "%d expire at %s:\n", len(sets[at]), at.UTC().Format(javaDate))
		for _, i := range sets[at] {
			fmt.Fprintf(b, "\tip: /%s sessionId: 0x%x\n", i.Remote, uint64(i.Session))
		}
	}
}

func (s *State) commandHash(b *strings.Builder) {
	for _, d := range s.Digests {
		fmt.Fprintf(b, "%x/%x\n", uint64(d.Zxid), d.Digest)
	}
}
