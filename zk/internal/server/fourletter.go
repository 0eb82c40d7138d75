package server

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
)

// Four-letter words: a connection whose first four bytes are letters requests the server's state as text, as monitoring
// does. Read as a frame length, those bytes would far exceed the limit, so there is no ambiguity.

// fourLetterCommand is the handler of a four-letter word.
type fourLetterCommand struct {
	answer func(*Server, *strings.Builder)
	always bool // works on a server that is not serving
	large  bool // the response grows with the clients' data
}

// fourLetterCommands are ZooKeeper's commands, except stmk, which has an argument.
var fourLetterCommands = lazy.Value[map[string]fourLetterCommand]{New: func() map[string]fourLetterCommand {
	return map[string]fourLetterCommand{
		"ruok": {func(_ *Server, b *strings.Builder) { b.WriteString("imok") }, true, false},
		"srvr": {(*Server).commandSrvr, false, false},
		"stat": {(*Server).commandStat, false, true},
		"mntr": {(*Server).commandMntr, false, false},
		"conf": {(*Server).commandConf, false, false},
		"cons": {(*Server).commandCons, false, true},
		"envi": {(*Server).commandEnvi, true, false},
		"isro": {(*Server).commandIsro, true, false},
		"dirs": {(*Server).commandDirs, false, false},
		"wchs": {(*Server).commandWchs, false, false},
		"wchc": {(*Server).commandWchc, false, true},
		"wchp": {(*Server).commandWchp, false, true},
		"dump": {(*Server).commandDump, false, true},
		"crst": {(*Server).commandCrst, false, false},
		"srst": {(*Server).commandSrst, false, false},
		"hash": {(*Server).commandHash, false, false},
		"gtmk": {(*Server).commandGtmk, true, false},
	}
}}

const commandSetTraceMask = "stmk"

// FourLetterNames lists all four-letter words.
var FourLetterNames = []string{
	"conf", "cons", "crst", "dirs", "dump", "envi", "gtmk", "hash", "isro", "mntr", "ruok", "srst", "srvr", "stat", commandSetTraceMask, "wchc", "wchp", "wchs",
}

// traceMaskDefault is Apache ZooKeeper's default, where the mask selects log output. Here it is stored but has no
// effect.
const traceMaskDefault = 306

const notServing = "This ZooKeeper instance is not currently serving requests\n"

// commandAllowed reports whether the whitelist allows a word.
func (s *Server) commandAllowed(name string) bool {
	list := s.cfg.FourLetterWords
	switch {
	case !slices.Contains(FourLetterNames, name):
		return false
	case name == "srvr", name == "isro" && s.cfg.ReadOnlyMode: // zkServer.sh and clients need these
		return true
	case list == nil:
		return name == "ruok"
	}
	return slices.Contains(list, "*") || slices.Contains(list, name)
}

// serveFourLetters responds to the word that the connection began with. rest holds the bytes that followed it.
func (q *requestReader) serveFourLetters(name string, rest []byte) error {
	s, c := q.c.s, q.c.net
	q.c.stats.received.Add(1)
	q.c.stats.bytesReceived.Add(4)
	var b strings.Builder
	switch w := fourLetterCommands.Get()[name]; {
	case !s.commandAllowed(name):
		fmt.Fprintf(&b, "%s is not executed because it is not in the whitelist.\n", name)
	case name == commandSetTraceMask:
		if err := s.setTraceMask(&b, rest, c); err != nil {
			return err
		}
	case !w.always && !s.Status().Serving:
		b.WriteString(notServing)
	case w.large:
		return q.serveLarge(w)
	default:
		w.answer(s, &b)
		if b.Cap() > outputShare { // mntr with many quotas
			b.Reset()
			return q.serveLarge(w)
		}
	}
	return q.c.writeResponse(b.String(), 0)
}

// serveLarge responds to a word whose response may be large. Such responses are built one at a time and then count
// against the output budget, so a client that does not read cannot block others for long.
func (q *requestReader) serveLarge(w fourLetterCommand) error {
	s, c := q.c.s, q.c
	if !s.largeResponses.acquire(c.ctx) {
		return errClosing
	}
	var b strings.Builder
	w.answer(s, &b)
	n := int64(max(0, b.Cap()-outputShare))
	reserved := n == 0 || s.budget.wait(c, n)
	s.largeResponses.release()
	if !reserved {
		return errClosing
	}
	return c.writeResponse(b.String(), n)
}

// writeResponse writes a response, and returns the bytes that it has taken to the output budget.
func (c *conn) writeResponse(text string, taken int64) error {
	defer c.s.budget.give(c, taken)
	var deadline writeDeadline
	for len(text) > 0 {
		if err := deadline.extend(c.net, helloTimeout); err != nil {
			return err
		}
		n, err := io.WriteString(c.net, text[:min(len(text), outputChunk)])
		if err != nil {
			return err
		}
		text = text[n:]
		c.s.budget.progress(c, false)
	}
	c.output.Lock()
	defer c.output.Unlock()
	c.output.sent++
	return nil
}

// setTraceMask reads the eight bytes that follow the word.
func (s *Server) setTraceMask(b *strings.Builder, rest []byte, r io.Reader) error {
	var mask [8]byte
	if _, err := io.ReadFull(r, mask[copy(mask[:], rest):]); err != nil {
		return err
	}
	s.traceMask.Store(int64(binary.BigEndian.Uint64(mask[:])))
	s.commandGtmk(b)
	return nil
}

func (s *Server) commandGtmk(b *strings.Builder) {
	mask := s.traceMask.Load()
	mask = cmp.Or(mask, traceMaskDefault)
	b.WriteString(strconv.FormatInt(mask, 10))
}

// commandTimeout is how long a word waits for the loop.
const commandTimeout = 2 * time.Second

func (s *Server) commandSrvr(b *strings.Builder) {
	fmt.Fprintf(b, "Zookeeper version: %s\n", version)
	s.appendServerStats(b)
}

// appendServerStats appends the common end of srvr and stat.
func (s *Server) appendServerStats(b *strings.Builder) {
	st := s.counters()
	l := st.latency()
	fmt.Fprintf(b, "Latency min/avg/max: %d/%s/%d\n", l.Min/1000, javaDouble(round4(l.Avg()/1000)), l.Max/1000)
	fmt.Fprintf(b, "Received: %d\nSent: %d\n", st.PacketsReceived, st.PacketsSent)
	fmt.Fprintf(b, "Connections: %d\nOutstanding: %d\n", st.Connections, st.Outstanding)
	fmt.Fprintf(b, "Zxid: 0x%x\nMode: %s\nNode count: %d\n", uint64(st.Status.Zxid), st.Status.State, st.Znodes)
	if st.Status.State == "leader" {
		fmt.Fprintf(b, "Proposal sizes last/min/max: %d/%d/%d\n", st.LastProposalBytes, st.MinProposalBytes, st.MaxProposalBytes)
	}
}

func (s *Server) commandStat(b *strings.Builder) {
	fmt.Fprintf(b, "Zookeeper version: %s\nClients:\n", version)
	for _, c := range s.stats.connections() {
		c.info().append(b, true)
	}
	b.WriteByte('\n')
	s.appendServerStats(b)
}

func (s *Server) commandCons(b *strings.Builder) {
	for _, c := range s.stats.connections() {
		c.info().append(b, false)
	}
	b.WriteByte('\n')
}

// append writes a connection's line, as ServerCnxn.dumpConnectionInfo does.
func (i connInfo) append(b *strings.Builder, brief bool) {
	fmt.Fprintf(b, " /%s[%d](queued=%d,recved=%d,sent=%d", i.remote, i.interestOps(), i.queued, i.received, i.sent)
	if !brief && i.session != 0 {
		fmt.Fprintf(b, ",sid=0x%x,lop=%s,est=%d,to=%d", uint64(i.session), i.lastOp, i.established.UnixMilli(), i.timeout.Milliseconds())
		if i.lastXid >= 0 {
			fmt.Fprintf(b, ",lcxid=0x%x", i.lastXid)
		}
		fmt.Fprintf(b, ",lzxid=0x%x,lresp=%d,llat=%d,minlat=%d,avglat=%d,maxlat=%d",
			uint64(i.lastZxid), i.lastResponse, i.lastLat, i.minLat, i.avgLat, i.maxLat)
	}
	b.WriteString(")\n")
}

// interestOps is 1, reading, for a session: Java's SelectionKey.OP_READ.
func (i connInfo) interestOps() int {
	if i.session == 0 {
		return 0
	}
	return 1
}

func (s *Server) commandMntr(b *strings.Builder) {
	st := s.Stats()
	for _, m := range st.metrics() {
		fmt.Fprintf(b, "zk_%s\t%s\n", escape.Name(m.name), m.value)
	}
}

// settings are the values that conf and the AdminServer's command configuration report.
type settings struct {
	clientPort, securePort   int // -1: none
	dataDir, logDir          string
	dataBytes, logBytes      int64
	tickMillis, minMS, maxMS int64
	cnxnsMax                 int
	initLimit, syncLimit     int
	electionPort, quorumPort int
	peerType                 int
	members                  string
}

func (s *Server) settings() settings {
	c := &s.cfg
	out := settings{
		clientPort: -1, securePort: -1, dataDir: c.DataDir, logDir: cmp.Or(c.DataLogDir, c.DataDir),
		tickMillis: c.TickTime.Milliseconds(), minMS: c.MinSessionTimeout.Milliseconds(), maxMS: c.MaxSessionTimeout.Milliseconds(),
		cnxnsMax: max(c.ClientCnxnsMax, 0), initLimit: c.InitLimit, syncLimit: c.SyncLimit,
	}
	for i, a := range s.Addrs() {
		port := portOf(a.String())
		if c.Clients[i].TLS != nil {
			out.securePort = port
		} else {
			out.clientPort = port
		}
	}
	out.dataBytes, out.logBytes = s.dirBytes()
	members, version := s.members()
	for _, m := range members {
		if m.ID == c.ID {
			out.quorumPort, out.electionPort = portOf(m.Peer), portOf(cmp.Or(m.Election, m.Peer))
			if m.Observer {
				out.peerType = 1
			}
		}
	}
	out.members = FormatMembers(members, version)
	return out
}

func (s *Server) commandConf(b *strings.Builder) {
	c := s.settings()
	fmt.Fprintf(b, "clientPort=%d\nsecureClientPort=%d\ndataDir=%s\ndataDirSize=%d\ndataLogDir=%s\ndataLogSize=%d\n",
		c.clientPort, c.securePort, c.dataDir, c.dataBytes, c.logDir, c.logBytes)
	fmt.Fprintf(b, "tickTime=%d\nmaxClientCnxns=%d\nminSessionTimeout=%d\nmaxSessionTimeout=%d\n", c.tickMillis, c.cnxnsMax, c.minMS, c.maxMS)
	fmt.Fprintf(b, "clientPortListenBacklog=-1\nserverId=%d\n", s.cfg.ID)
	if s.Status().State == "standalone" {
		return
	}
	fmt.Fprintf(b, "initLimit=%d\nsyncLimit=%d\nelectionAlg=3\nelectionPort=%d\nquorumPort=%d\npeerType=%d\n",
		c.initLimit, c.syncLimit, c.electionPort, c.quorumPort, c.peerType)
	b.WriteString("membership: \n" + c.members)
}

// environment returns the values that envi reports.
func environment() [][2]string {
	host, err := os.Hostname()
	if err != nil {
		host = "<NA>"
	}
	return [][2]string{
		{"zookeeper.version", version}, {"host.name", host}, {"java.version", runtime.Version()}, {"os.name", runtime.GOOS}, {"os.arch", runtime.GOARCH},
	}
}

func (s *Server) commandEnvi(b *strings.Builder) {
	b.WriteString("Environment:\n")
	for _, e := range environment() {
		fmt.Fprintf(b, "%s=%s\n", e[0], e[1])
	}
}

func (s *Server) commandIsro(b *strings.Builder) {
	switch st := s.Status(); {
	case st.State == readOnlyState:
		b.WriteString("ro")
	case !st.Serving:
		b.WriteString("null")
	default:
		b.WriteString("rw")
	}
}

func (s *Server) commandDirs(b *strings.Builder) {
	data, log := s.dirBytes()
	fmt.Fprintf(b, "datadir_size: %d\nlogdir_size: %d\n", data, log)
}

func (s *Server) commandWchs(b *strings.Builder) {
	st := s.counters()
	fmt.Fprintf(b, "%d connections watching %d paths\nTotal watches:%d\n", st.WatchingConnections, st.WatchedPaths, st.Watches)
}

// watching returns who watches what: paths by session, and sessions by path.
func (s *Server) watching() (bySession map[int64][]string, byPath map[string][]int64) {
	bySession, byPath = make(map[int64][]string), make(map[string][]int64)
	s.pub.RLock()
	defer s.pub.RUnlock()
	s.watchesMu.Lock()
	defer s.watchesMu.Unlock()
	s.watches.ByPath(func(path string, watchers []*watch.Watcher[*conn]) {
		for _, w := range watchers {
			session := w.Value.session
			bySession[session] = append(bySession[session], path)
			byPath[path] = append(byPath[path], session)
		}
	})
	return bySession, byPath
}

func (s *Server) commandWchc(b *strings.Builder) {
	sessions, _ := s.watching()
	for _, id := range slices.Sorted(maps.Keys(sessions)) {
		fmt.Fprintf(b, "0x%x\n", uint64(id))
		for _, path := range sessions[id] {
			fmt.Fprintf(b, "\t%s\n", escape.Name(path))
		}
	}
	b.WriteByte('\n')
}

func (s *Server) commandWchp(b *strings.Builder) {
	_, paths := s.watching()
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

// expiries are sessions by the time at which they end if they stay silent.
type expiries map[time.Time][]int64

// sessionExpiries reads the leader's session table. It returns false if this server does not lead.
func (s *Server) sessionExpiries() (expiries, bool) {
	ctx, cancel := context.WithTimeout(s.ctx, commandTimeout)
	defer cancel()
	var all expiries
	asked := s.onLoop(ctx, func(s *loop) {
		if s.lead == nil {
			return
		}
		all = make(expiries)
		for _, e := range s.lead.sessions.Sessions() {
			at := s.started.Add(time.Duration(e.Deadline) * time.Millisecond).Round(time.Millisecond)
			all[at] = append(all[at], e.ID)
		}
	})
	if !asked {
		return nil, false
	}
	return all, all != nil
}

// ephemerals returns the ephemeral znodes of each session that has any.
func (s *Server) ephemerals() map[int64][]string {
	t := s.tree.Load()
	all := make(map[int64][]string)
	for _, e := range t.Sessions(nil) {
		if paths, _ := t.Ephemerals(e.ID, ""); len(paths) > 0 {
			all[e.ID] = paths
		}
	}
	return all
}

func (s *Server) commandDump(b *strings.Builder) {
	b.WriteString("SessionTracker dump:\n")
	if sets, leads := s.sessionExpiries(); leads {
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
		sessions := s.tree.Load().Sessions(nil)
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
func (s *Server) dumpConnections(b *strings.Builder) {
	sets := make(map[time.Time][]connInfo)
	all := s.stats.connections()
	for _, c := range all {
		i := c.info()
		at := i.established.Add(helloTimeout)
		if i.session != 0 {
			at = s.started.Add(i.heard + i.timeout)
		}
		at = at.Truncate(s.cfg.TickTime).Add(s.cfg.TickTime).Round(time.Millisecond)
		sets[at] = append(sets[at], i)
	}
	fmt.Fprintf(b, "Connections dump:\nConnections Sets (%d)/(%d):\n", len(sets), len(all))
	for _, at := range slices.SortedFunc(maps.Keys(sets), time.Time.Compare) {
		fmt.Fprintf(b, "%d expire at %s:\n", len(sets[at]), at.UTC().Format(javaDate))
		for _, i := range sets[at] {
			fmt.Fprintf(b, "\tip: /%s sessionId: 0x%x\n", i.remote, uint64(i.session))
		}
	}
}

func (s *Server) commandCrst(b *strings.Builder) {
	for _, c := range s.stats.connections() {
		c.resetStats()
	}
	b.WriteString("Connection stats reset.\n")
}

func (s *Server) commandSrst(b *strings.Builder) {
	s.ResetStats()
	b.WriteString("Server stats reset.\n")
}

// treeDigest is the digest of the tree as of a zxid.
type treeDigest struct {
	Zxid   int64
	Digest uint64
}

// treeDigests asks the loop for the newest digests, oldest first.
func (s *Server) treeDigests() []treeDigest {
	ctx, cancel := context.WithTimeout(s.ctx, commandTimeout)
	defer cancel()
	var all []treeDigest
	asked := s.onLoop(ctx, func(s *loop) {
		for _, d := range s.digests {
			if d.zxid != 0 {
				all = append(all, treeDigest{int64(d.zxid), d.digest})
			}
		}
	})
	if !asked {
		return nil
	}
	slices.SortFunc(all, func(a, b treeDigest) int { return cmp.Compare(a.Zxid, b.Zxid) })
	return all[max(0, len(all)-digestsReported):]
}

// digestsReported is the number of digests that hash reports.
const digestsReported = 128

func (s *Server) commandHash(b *strings.Builder) {
	for _, d := range s.treeDigests() {
		fmt.Fprintf(b, "%x/%x\n", uint64(d.Zxid), d.Digest)
	}
}
