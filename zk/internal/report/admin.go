package report

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// adminCommand is one of the AdminServer's commands.
type adminCommand struct {
	names   []string // the response carries the first name
	respond func(*State) object
	parts   Parts        // the parts of State that respond reads
	always  bool         // works on a server that is not serving
	reset   func(Server) // the effect on the server; may be nil. A command with an effect takes POST, too
}

// adminCommands are in the order of the AdminServer's list.
var adminCommands = []adminCommand{
	{names: []string{"configuration", "conf", "config"}, respond: (*State).adminConfiguration, parts: WithAddrs},
	{names: []string{"connection_stat_reset", "crst"}, respond: (*State).adminEmpty, reset: Server.ResetConnectionStats},
	{names: []string{"connections", "cons"}, respond: (*State).adminConnections, parts: WithConnections},
	{names: []string{"dirs"}, respond: (*State).adminDirs},
	{names: []string{"disk"}, respond: (*State).adminDisk, parts: WithStats | WithDisk, always: true}, // ZooKeeper has none
	{names: []string{"dump"}, respond: (*State).adminDump, parts: WithExpiries},
	{names: []string{"environment", "env", "envi"}, respond: (*State).adminEnvironment, always: true},
	{names: []string{"get_trace_mask", "gtmk"}, respond: (*State).adminTraceMask, always: true},
	{names: []string{"hash"}, respond: (*State).adminHash, parts: WithDigests},
	{names: []string{"initial_configuration", "icfg"}, respond: (*State).adminInitial, always: true},
	{names: []string{"is_read_only", "isro"}, respond: (*State).adminReadOnly},
	{names: []string{"last_snapshot", "lsnp"}, respond: (*State).adminLastSnapshot, parts: WithStats},
	{names: []string{"leader", "lead"}, respond: (*State).adminLeader},
	{names: []string{"monitor", "mntr"}, respond: (*State).adminMonitor, parts: WithStats | WithQuotas},
	{names: []string{"observer_connection_stat_reset", "orst"}, respond: (*State).adminEmpty, reset: func(Server) {}}, // the server keeps no such statistics
	{names: []string{"observers", "obsr"}, respond: (*State).adminObservers, parts: WithPeers},
	{names: []string{"ruok"}, respond: (*State).adminEmpty, always: true},
	{names: []string{"server_stats", "srvr"}, respond: (*State).adminServerStats, parts: WithStats},
	{names: []string{"stat_reset", "srst"}, respond: (*State).adminEmpty, reset: Server.ResetStats},
	{names: []string{"stats", "stat"}, respond: (*State).adminStats, parts: WithStats | WithConnections},
	{names: []string{"system_properties", "sysp"}, respond: (*State).adminEmpty, always: true}, // they are Java's
	{names: []string{"voting_view"}, respond: (*State).adminVotingView},
	{names: []string{"watch_summary", "wchs"}, respond: (*State).adminWatchSummary, parts: WithStats},
	{names: []string{"watches", "wchc"}, respond: (*State).adminWatches, parts: WithWatches},
	{names: []string{"watches_by_path", "wchp"}, respond: (*State).adminWatchesByPath, parts: WithWatches},
	{names: []string{"zabstate"}, respond: (*State).adminZabState},
}

// AdminHandler serves the JSON commands of ZooKeeper's AdminServer, and a list of them. Mount it at /commands and
// /commands/. The commands reveal much and need no password, so the caller must restrict who can reach the handler.
//
// The exception is the command snapshot, which streams the input of Restore. Its Authorization header must identify
// the super user, or a user to whom the ACL of / gives all permissions. There is no command restore: see Restore.
func (rep *Reporter) AdminHandler() http.Handler {
	byName := make(map[string]adminCommand)
	for _, c := range adminCommands {
		for _, n := range c.names {
			byName[n] = c
		}
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := r.URL.Path[strings.LastIndexByte(r.URL.Path, '/')+1:]
		if name == "" || name == "commands" {
			rep.adminList(w)
			return
		}
		if name == "snapshot" || name == "snap" {
			rep.adminSnapshot(w, r)
			return
		}
		c, known := byName[strings.ToLower(name)]
		if !known {
			writeAdmin(w, http.StatusOK, name, "Unknown command: "+name, nil)
			return
		}
		rep.runAdmin(w, r.Method, c)
	})
}

// runAdmin runs a command, if the HTTP method and the server's condition allow it.
func (rep *Reporter) runAdmin(w http.ResponseWriter, method string, c adminCommand) {
	allowedPost := c.reset != nil && method == http.MethodPost
	if method != http.MethodGet && method != http.MethodHead && !allowedPost {
		w.Header().Set("Allow", "GET")
		writeAdmin(w, http.StatusMethodNotAllowed, c.names[0], "Method not allowed", nil)
		return
	}
	s := rep.state(Basics)
	available := s.serving() || (c.always && !s.Stopped)
	if !available {
		writeAdmin(w, http.StatusServiceUnavailable, c.names[0], "This ZooKeeper instance is not currently serving requests", nil)
		return
	}

	if c.reset != nil {
		c.reset(rep.server)
	}
	writeAdmin(w, http.StatusOK, c.names[0], nil, c.respond(rep.state(c.parts)))
}

// adminList serves /commands, a page of links to all commands.
func (rep *Reporter) adminList(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "text/html;charset=utf-8")
	for _, c := range append(slices.Clone(adminCommands), adminCommand{names: []string{"snapshot"}}) {
		fmt.Fprintf(w, "<a href=\"/commands/%[1]s\">%[1]s</a>\n<br/>\n", c.names[0])
	}
}

// writeAdmin writes a command's response. failed is the error's text, or nil.
func writeAdmin(w http.ResponseWriter, status int, command string, failed any, a object) {
	a = append(slices.Clip(a), field{"command", command}, field{"error", failed})
	b, err := json.Marshal(a)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(appendJackson(nil, b)) // fails if the client has gone
}
