package report

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
)

// Four-letter words: a connection whose first four bytes are letters requests the server's state as text, as monitoring
// does. Read as a frame length, those bytes would far exceed the limit, so there is no ambiguity.

// fourLetterCommand is the handler of a four-letter word.
type fourLetterCommand struct {
	respond func(*Reporter, *strings.Builder)
	always  bool // works on a server that is not serving
	large   bool // the response grows with the clients' data
}

// fourLetterCommands are ZooKeeper's commands, except stmk, which has an argument.
var fourLetterCommands = lazy.Value[map[string]fourLetterCommand]{New: func() map[string]fourLetterCommand {
	return map[string]fourLetterCommand{
		"ruok": {func(_ *Reporter, b *strings.Builder) { b.WriteString("imok") }, true, false},
		"srvr": {(*Reporter).commandSrvr, false, false},
		"stat": {(*Reporter).commandStat, false, true},
		"mntr": {(*Reporter).commandMntr, false, false},
		"conf": {(*Reporter).commandConf, false, false},
		"cons": {(*Reporter).commandCons, false, true},
		"envi": {(*Reporter).commandEnvi, true, false},
		"isro": {(*Reporter).commandIsro, true, false},
		"dirs": {(*Reporter).commandDirs, false, false},
		"wchs": {(*Reporter).commandWchs, false, false},
		"wchc": {(*Reporter).commandWchc, false, true},
		"wchp": {(*Reporter).commandWchp, false, true},
		"dump": {(*Reporter).commandDump, false, true},
		"crst": {(*Reporter).commandCrst, false, false},
		"srst": {(*Reporter).commandSrst, false, false},
		"hash": {(*Reporter).commandHash, false, false},
		"gtmk": {(*Reporter).commandGtmk, true, false},
	}
}}

const commandSetTraceMask = "stmk"

// traceMaskDefault is Apache ZooKeeper's default, where the mask selects log output. Here it is stored but has no
// effect.
const traceMaskDefault = 306

const notServing = "This ZooKeeper instance is not currently serving requests\n"

// commandAllowed reports whether the whitelist allows a word.
func (rep *Reporter) commandAllowed(name string) bool {
	list := rep.src.Config.FourLetterWords
	switch {
	case !slices.Contains(servercfg.FourLetterNames, name):
		return false
	case name == "srvr", name == "isro" && rep.src.Config.ReadOnlyMode: // zkServer.sh and clients need these
		return true
	case list == nil:
		return name == "ruok"
	}
	return slices.Contains(list, "*") || slices.Contains(list, name)
}

// Word is a client's four-letter word, ready to run.
type Word struct {
	Respond func(*strings.Builder) // runs the command and writes its response
	Large   bool                   // the response grows with the clients' data
}

// Word looks up a four-letter word. If the word may not run, its response says why. args holds the bytes that the
// client sends after the word. Only stmk reads them, and only that read can fail.
func (rep *Reporter) Word(name string, args io.Reader) (Word, error) {
	refusal := func(text string) Word { return Word{Respond: func(b *strings.Builder) { b.WriteString(text) }} }
	command := fourLetterCommands.Get()[name]
	switch {
	case !rep.commandAllowed(name):
		return refusal(name + " is not executed because it is not in the whitelist.\n"), nil
	case name == commandSetTraceMask:
		var mask [8]byte
		if _, err := io.ReadFull(args, mask[:]); err != nil {
			return Word{}, err
		}
		rep.traceMask.Store(int64(binary.BigEndian.Uint64(mask[:])))
		return Word{Respond: rep.commandGtmk}, nil
	case !command.always && !rep.src.Status().Serving:
		return refusal(notServing), nil
	}
	return Word{Respond: func(b *strings.Builder) { command.respond(rep, b) }, Large: command.large}, nil
}

func (rep *Reporter) commandGtmk(b *strings.Builder) {
	mask := rep.traceMask.Load()
	mask = cmp.Or(mask, traceMaskDefault)
	b.WriteString(strconv.FormatInt(mask, 10))
}

func (rep *Reporter) commandSrvr(b *strings.Builder) {
	fmt.Fprintf(b, "Zookeeper version: %s\n", version)
	rep.appendServerStats(b)
}

// appendServerStats appends the common end of srvr and stat.
func (rep *Reporter) appendServerStats(b *strings.Builder) {
	st := rep.src.QuickStats()
	l := st.Latency()
	fmt.Fprintf(b, "Latency min/avg/max: %d/%s/%d\n", l.Min/1000, javaDouble(round4(l.Avg()/1000)), l.Max/1000)
	fmt.Fprintf(b, "Received: %d\nSent: %d\n", st.PacketsReceived, st.PacketsSent)
	fmt.Fprintf(b, "Connections: %d\nOutstanding: %d\n", st.Connections, st.Outstanding)
	fmt.Fprintf(b, "Zxid: 0x%x\nMode: %s\nNode count: %d\n", uint64(st.Status.Zxid), st.Status.State, st.Znodes)
	if st.Status.State == "leader" {
		fmt.Fprintf(b, "Proposal sizes last/min/max: %d/%d/%d\n", st.LastProposalBytes, st.MinProposalBytes, st.MaxProposalBytes)
	}
}

func (rep *Reporter) commandStat(b *strings.Builder) {
	fmt.Fprintf(b, "Zookeeper version: %s\nClients:\n", version)
	for _, c := range rep.src.Connections() {
		c.append(b, true)
	}
	b.WriteByte('\n')
	rep.appendServerStats(b)
}

func (rep *Reporter) commandCons(b *strings.Builder) {
	for _, c := range rep.src.Connections() {
		c.append(b, false)
	}
	b.WriteByte('\n')
}

// append writes a connection's line, as ServerCnxn.dumpConnectionInfo does.
func (i ConnInfo) append(b *strings.Builder, brief bool) {
	fmt.Fprintf(b, " /%s[%d](queued=%d,recved=%d,sent=%d", i.Remote, i.interestOps(), i.Queued, i.Received, i.Sent)
	if !brief && i.Session != 0 {
		fmt.Fprintf(b, ",sid=0x%x,lop=%s,est=%d,to=%d", uint64(i.Session), i.LastOp, i.Established.UnixMilli(), i.Timeout.Milliseconds())
		if i.LastXid >= 0 {
			fmt.Fprintf(b, ",lcxid=0x%x", i.LastXid)
		}
		fmt.Fprintf(b, ",lzxid=0x%x,lresp=%d,llat=%d,minlat=%d,avglat=%d,maxlat=%d",
			uint64(i.LastZxid), i.LastResponse, i.LastLatency, i.MinLatency, i.AvgLatency, i.MaxLatency)
	}
	b.WriteString(")\n")
}

func (rep *Reporter) commandMntr(b *strings.Builder) {
	st := rep.src.Stats()
	for _, m := range monitorLines(&st) {
		fmt.Fprintf(b, "zk_%s\t%s\n", escape.Name(m.name), m.value)
	}
}

func (rep *Reporter) commandConf(b *strings.Builder) {
	c := rep.settings()
	fmt.Fprintf(b, "clientPort=%d\nsecureClientPort=%d\ndataDir=%s\ndataDirSize=%d\ndataLogDir=%s\ndataLogSize=%d\n",
		c.clientPort, c.securePort, c.dataDir, c.dataBytes, c.logDir, c.logBytes)
	fmt.Fprintf(b, "tickTime=%d\nmaxClientCnxns=%d\nminSessionTimeout=%d\nmaxSessionTimeout=%d\n", c.tickMillis, c.cnxnsMax, c.minMS, c.maxMS)
	fmt.Fprintf(b, "clientPortListenBacklog=-1\nserverId=%d\n", rep.src.Config.ID)
	if rep.src.Status().State == "standalone" {
		return
	}
	fmt.Fprintf(b, "initLimit=%d\nsyncLimit=%d\nelectionAlg=3\nelectionPort=%d\nquorumPort=%d\npeerType=%d\n",
		c.initLimit, c.syncLimit, c.electionPort, c.quorumPort, c.peerType)
	b.WriteString("membership: \n" + c.members)
}

func (rep *Reporter) commandEnvi(b *strings.Builder) {
	b.WriteString("Environment:\n")
	for _, e := range environment() {
		fmt.Fprintf(b, "%s=%s\n", e[0], e[1])
	}
}

func (rep *Reporter) commandIsro(b *strings.Builder) {
	switch st := rep.src.Status(); {
	case st.State == stats.ReadOnlyState:
		b.WriteString("ro")
	case !st.Serving:
		b.WriteString("null")
	default:
		b.WriteString("rw")
	}
}

func (rep *Reporter) commandDirs(b *strings.Builder) {
	data, log := rep.dirBytes()
	fmt.Fprintf(b, "datadir_size: %d\nlogdir_size: %d\n", data, log)
}

func (rep *Reporter) commandWchs(b *strings.Builder) {
	st := rep.src.QuickStats()
	fmt.Fprintf(b, "%d connections watching %d paths\nTotal watches:%d\n", st.WatchingConnections, st.WatchedPaths, st.Watches)
}

func (rep *Reporter) commandWchc(b *strings.Builder) {
	sessions, _ := rep.src.Watches()
	for _, id := range slices.Sorted(maps.Keys(sessions)) {
		fmt.Fprintf(b, "0x%x\n", uint64(id))
		for _, path := range sessions[id] {
			fmt.Fprintf(b, "\t%s\n", escape.Name(path))
		}
	}
	b.WriteByte('\n')
}

func (rep *Reporter) commandWchp(b *strings.Builder) {
	_, paths := rep.src.Watches()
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
func (rep *Reporter) ephemerals() map[int64][]string {
	t := rep.src.Tree()
	all := make(map[int64][]string)
	for _, e := range t.Sessions(nil) {
		if paths, _ := t.Ephemerals(e.ID, ""); len(paths) > 0 {
			all[e.ID] = paths
		}
	}
	return all
}

func (rep *Reporter) commandDump(b *strings.Builder) {
	b.WriteString("SessionTracker dump:\n")
	if sets, leads := rep.src.Expiries(); leads {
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
		sessions := rep.src.Tree().Sessions(nil)
		fmt.Fprintf(b, "Global Sessions(%d):\n", len(sessions))
		for _, e := range sessions {
			fmt.Fprintf(b, "0x%x\t%dms\n", uint64(e.ID), e.Timeout)
		}
	}
	owned := rep.ephemerals()
	fmt.Fprintf(b, "ephemeral nodes dump:\nSessions with Ephemerals (%d):\n", len(owned))
	for _, id := range slices.Sorted(maps.Keys(owned)) {
		fmt.Fprintf(b, "0x%x:\n", uint64(id))
		for _, path := range owned[id] {
			fmt.Fprintf(b, "\t%s\n", escape.Name(path))
		}
	}
	rep.dumpConnections(b)
}

// dumpConnections lists when each connection would time out if it stayed silent, grouped by tick.
func (rep *Reporter) dumpConnections(b *strings.Builder) {
	sets := make(map[time.Time][]ConnInfo)
	all := rep.src.Connections()
	for _, i := range all {
		at := i.Deadline.Truncate(rep.src.Config.TickTime).Add(rep.src.Config.TickTime).Round(time.Millisecond)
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

func (rep *Reporter) commandCrst(b *strings.Builder) {
	rep.src.ResetConnections()
	b.WriteString("Connection stats reset.\n")
}

func (rep *Reporter) commandSrst(b *strings.Builder) {
	rep.src.ResetStats()
	b.WriteString("Server stats reset.\n")
}

func (rep *Reporter) commandHash(b *strings.Builder) {
	for _, d := range rep.src.Digests() {
		fmt.Fprintf(b, "%x/%x\n", uint64(d.Zxid), d.Digest)
	}
}
