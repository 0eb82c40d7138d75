package console

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk"
)

// The ensemble view lists the ZooKeeper sessions with their watches and ephemeral znodes. Servers in this process are
// queried through their admin handler, and remote servers with four-letter words.

// session describes a ZooKeeper session that is connected to a server.
type session struct {
	ID         string `json:"id"`
	Server     string `json:"server"`
	Client     string `json:"client"`
	Timeout    string `json:"timeout"` // milliseconds
	Watches    paths  `json:"watches"`
	Ephemerals paths  `json:"ephemerals"`
}

// paths summarizes a list of znodes that may be too long to show.
type paths struct {
	Count int      `json:"count"`
	First []string `json:"first,omitempty"`
}

func newPaths(all []string) paths {
	slices.Sort(all)
	return paths{len(all), firstN(all, 10)}
}

func (be *backend) sessions(ctx context.Context, _ url.Values) (any, error) {
	addresses, chroot := be.zookeeperServers()
	ensemble := be.cfg.ensemble()
	if ensemble == nil { // the servers are remote
		return gatherSessions(ctx, addresses, chroot, be.remoteSessions), nil
	}

	var names []string
	running := map[string]*zk.Server{}
	for _, id := range ensemble.IDs() {
		if s := ensemble.Server(id); s != nil && s.Err() == nil {
			name := fmt.Sprint(id)
			names = append(names, name)
			running[name] = s
		}
	}
	read := func(_ context.Context, name string) ([]session, error) { return localSessions(running[name]) }
	return gatherSessions(ctx, names, chroot, read), nil
}

// gatherSessions calls read for each server, and merges the results for the view.
func gatherSessions(ctx context.Context, servers []string, chroot string, read func(context.Context, string) ([]session, error)) map[string]any {
	lists := make([][]session, len(servers))
	errs := make([]error, len(servers))
	inParallel(ctx, servers, func(ctx context.Context, i int, server string) { lists[i], errs[i] = read(ctx, server) })
	all := []session{}
	problems := []string{}
	for i, server := range servers {
		for _, s := range lists[i] {
			s.Server = server
			all = append(all, s)
		}
		if errs[i] != nil {
			problems = append(problems, fmt.Sprintf("Server %s: %s", server, errorText(errs[i])))
		}
	}
	slices.SortFunc(all, func(a, b session) int { return cmp.Compare(a.ID, b.ID) })
	return map[string]any{"sessions": firstN(all, listMax), "count": len(all), "problems": problems, "chroot": chroot}
}

// localSessions calls the admin handler of a server in this process, which needs no whitelist. Each of three commands
// fills its own fields of one struct.
func localSessions(s *zk.Server) (all []session, _ error) {
	type connection struct {
		Remote  string      `json:"remote_socket_address"`
		Session int64       `json:"session_id"`
		Timeout json.Number `json:"session_timeout"`
	}

	var described struct {
		Error   string
		Plain   []connection       `json:"connections"`
		Secure  []connection       `json:"secure_connections"`
		Watched map[int64][]string `json:"session_id_to_watched_paths"`
		Owned   map[int64][]string `json:"session_id_to_ephemeral_paths"`
	}

	for _, command := range []string{"connections", "watches", "dump"} {
		var answer bodyOnly
		s.AdminHandler().ServeHTTP(&answer, &http.Request{Method: http.MethodGet, URL: &url.URL{Path: "/commands/" + command}})
		if err := json.Unmarshal(answer.Bytes(), &described); err != nil {
			return nil, err
		}
		if described.Error != "" {
			return nil, errors.New(described.Error)
		}
	}

	for _, c := range slices.Concat(described.Plain, described.Secure) {
		if c.Session != 0 { // 0: the connection has no session yet
			all = append(all, session{
				ID: hexID(c.Session), Client: strings.TrimPrefix(c.Remote, "/"), Timeout: c.Timeout.String(),
				Watches: newPaths(described.Watched[c.Session]), Ephemerals: newPaths(described.Owned[c.Session]),
			})
		}
	}
	return all, nil
}

// bodyOnly is an http.ResponseWriter that keeps the body.
type bodyOnly struct{ bytes.Buffer }

// Header implements http.ResponseWriter.
func (*bodyOnly) Header() http.Header { return http.Header{} }

// WriteHeader implements http.ResponseWriter.
func (*bodyOnly) WriteHeader(int) {}
