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
	respond func(*Reporter) object
	always  bool // works on a server that is not serving
	post    bool // changes something, and takes POST, too
}

// adminCommands are in the order of the AdminServer's list.
var adminCommands = []adminCommand{
	{names: []string{"configuration", "conf", "config"}, respond: (*Reporter).adminConfiguration},
	{names: []string{"connection_stat_reset", "crst"}, respond: (*Reporter).adminConnectionReset, post: true},
	{names: []string{"connections", "cons"}, respond: (*Reporter).adminConnections},
	{names: []string{"dirs"}, respond: (*Reporter).adminDirs},
	{names: []string{"disk"}, respond: (*Reporter).adminDisk, always: true}, // ZooKeeper has none
	{names: []string{"dump"}, respond: (*Reporter).adminDump},
	{names: []string{"environment", "env", "envi"}, respond: (*Reporter).adminEnvironment, always: true},
	{names: []string{"get_trace_mask", "gtmk"}, respond: (*Reporter).adminTraceMask, always: true},
	{names: []string{"hash"}, respond: (*Reporter).adminHash},
	{names: []string{"initial_configuration", "icfg"}, respond: (*Reporter).adminInitial, always: true},
	{names: []string{"is_read_only", "isro"}, respond: (*Reporter).adminReadOnly},
	{names: []string{"last_snapshot", "lsnp"}, respond: (*Reporter).adminLastSnapshot},
	{names: []string{"leader", "lead"}, respond: (*Reporter).adminLeader},
	{names: []string{"monitor", "mntr"}, respond: (*Reporter).adminMonitor},
	{names: []string{"observer_connection_stat_reset", "orst"}, respond: func(*Reporter) object { return nil }, post: true}, // the server keeps no such statistics
	{names: []string{"observers", "obsr"}, respond: (*Reporter).adminObservers},
	{names: []string{"ruok"}, respond: func(*Reporter) object { return nil }, always: true},
	{names: []string{"server_stats", "srvr"}, respond: (*Reporter).adminServerStats},
	{names: []string{"stat_reset", "srst"}, respond: (*Reporter).adminStatReset, post: true},
	{names: []string{"stats", "stat"}, respond: (*Reporter).adminStats},
	{names: []string{"system_properties", "sysp"}, respond: (*Reporter).adminProperties, always: true},
	{names: []string{"voting_view"}, respond: (*Reporter).adminVotingView},
	{names: []string{"watch_summary", "wchs"}, respond: (*Reporter).adminWatchSummary},
	{names: []string{"watches", "wchc"}, respond: (*Reporter).adminWatches},
	{names: []string{"watches_by_path", "wchp"}, respond: (*Reporter).adminWatchesByPath},
	{names: []string{"zabstate"}, respond: (*Reporter).adminZabState},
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
		allowedPost := func() bool { return c.post && r.Method == http.MethodPost }
		switch {
		case !known:
			writeAdmin(w, http.StatusOK, name, "Unknown command: "+name, nil)
		case r.Method != http.MethodGet && r.Method != http.MethodHead && !allowedPost():
			w.Header().Set("Allow", "GET")
			writeAdmin(w, http.StatusMethodNotAllowed, c.names[0], "Method not allowed", nil)
		case rep.src.Err() != nil, !c.always && !rep.src.Status().Serving:
			writeAdmin(w, http.StatusServiceUnavailable, c.names[0], "This ZooKeeper instance is not currently serving requests", nil)
		default:
			writeAdmin(w, http.StatusOK, c.names[0], nil, c.respond(rep))
		}
	})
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
