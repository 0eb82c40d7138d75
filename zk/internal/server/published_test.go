//go:build integration

package server_test

import (
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// publishedLines returns the servers of /zookeeper/config as they are written there.
func publishedLines(t *testing.T, c *zk.Client) (lines []string) {
	t.Helper()
	require.NoError(t, c.Sync(t.Context(), "/"))
	data, _, err := c.Get(t.Context(), zk.ConfigPath)
	require.NoError(t, err)
	m, err := zk.ParseMembership(string(data))
	require.NoError(t, err)
	for _, s := range m.Servers {
		lines = append(lines, s.String())
	}
	return lines
}

func withoutElectionPorts(list []membership.ServerSpec) []membership.ServerSpec {
	for i := range list {
		list[i].Election = ""
	}
	return list
}

var linesOfThree = []string{
	"zk-1:2888:3888:participant;zk-1:2181", "zk-2:2888:3888:participant;zk-2:2181", "zk-3:2888:3888:participant;zk-3:2181",
}

func TestPublishedConfigurationHasElectionPorts(t *testing.T) {
	for _, reconfig := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := newFlock(t, func(c *servercfg.Config) { c.ReconfigEnabled = reconfig })
			for id := range int64(3) {
				f.start(id+1, true, withoutElectionPorts(specs(1, 2, 3))...)
			}
			f.ready(1, 2, 3)
			require.Equal(t, linesOfThree, publishedLines(t, f.connect(1, 2, 3)))
		})
	}
}

func TestStoredConfigurationGetsElectionPorts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		for id := range int64(3) {
			f.start(id+1, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		c := f.connect(1, 2, 3)
		time.Sleep(time.Second)
		before := f.servers[1].Membership().Version
		var err error
		f.servers[f.leader()].OnLoop(t.Context(), func(l *server.Loop) {
			err = l.ProposeAsIs(membership.Membership{Servers: withoutElectionPorts(specs(1, 2, 3))})
		})
		require.NoError(t, err)
		time.Sleep(10 * time.Second)
		require.Equal(t, linesOfThree, publishedLines(t, c))
		mended := f.servers[1].Membership().Version
		require.Greater(t, mended, before+1)
		time.Sleep(time.Minute)
		require.Equal(t, mended, f.servers[1].Membership().Version, "it is mended once")
	})
}

// Servers on one host often have ports 1,000 apart.
func TestNamedElectionPortYieldsToJoiningServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		f.start(1, true, withoutElectionPorts(specs(1))...)
		f.ready(1)
		c := f.connect(1)
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Version: -1, Joining: []zk.ServerSpec{
			{ID: 2, Peer: "zk-1:3888", Client: "zk-1:4888", Observer: true},
			{ID: 3, Peer: "zk-3:65000", Client: "zk-3:2181", Observer: true},
		}})
		require.NoError(t, err)
		require.Equal(t, []string{
			"zk-1:2888:3889:participant;zk-1:2181", "zk-1:3888:4889:observer;zk-1:4888", "zk-3:65000:465:observer;zk-3:2181",
		}, publishedLines(t, c))
	})
}

// Files made for Kubernetes name the server itself 0.0.0.0, where no client can reach it.
func TestWildcardIsNoClientAddress(t *testing.T) {
	for _, reconfig := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := startWithWildcards(t, reconfig)
			require.Equal(t, linesWithWildcard(f.leader()), publishedLines(t, f.connect(1, 2, 3)))
			for id, s := range f.servers {
				for _, spec := range s.Membership().Servers {
					require.NotEmpty(t, spec.Client, "server %d keeps the client address of %d for its file", id, spec.ID)
				}
			}
		})
	}
}

func TestStoredWildcardLosesItsClientAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startWithWildcards(t, true)
		c, leader := f.connect(1, 2, 3), f.servers[f.leader()]
		time.Sleep(time.Second)
		before := leader.Membership()
		var err error
		leader.OnLoop(t.Context(), func(l *server.Loop) { err = l.ProposeAsIs(before) })
		require.NoError(t, err)
		time.Sleep(10 * time.Second)
		require.Equal(t, linesWithWildcard(f.leader()), publishedLines(t, c))
		mended := leader.Membership().Version
		require.Greater(t, mended, before.Version+1)
		time.Sleep(time.Minute)
		require.Equal(t, mended, leader.Membership().Version, "it is mended once")
	})
}

// startWithWildcards starts three servers, each of which has 0.0.0.0 in its own line.
func startWithWildcards(t *testing.T, reconfig bool) *flock {
	f := newFlock(t, func(c *servercfg.Config) {
		c.Peers, c.AllowInsecure = anyHost{c.Peers, fmt.Sprintf("zk-%d", c.ID), "0.0.0.0"}, true
		c.ReconfigEnabled = reconfig
	})
	for id := range int64(3) {
		own := specs(1, 2, 3)
		own[id].Peer, own[id].Client = "0.0.0.0:2888", "0.0.0.0:2181"
		f.start(id+1, true, own...)
	}
	f.ready(1, 2, 3)
	return f
}

func linesWithWildcard(id int64) []string {
	lines := slices.Clone(linesOfThree)
	lines[id-1] = "0.0.0.0:2888:3888:participant"
	return lines
}

func TestEnsemblePublishesWhatOtherProcessesReach(t *testing.T) {
	lines := func(cfg zk.EnsembleConfig) (published, addresses []string) {
		e, err := zk.StartEnsemble(t.Context(), cfg)
		require.NoError(t, err)
		defer func() { require.NoError(t, e.Close()) }()
		c, err := e.Connect(t.Context())
		require.NoError(t, err)
		defer func() { require.NoError(t, c.Close()) }()
		return publishedLines(t, c), e.Addrs()
	}
	published, _ := lines(zk.EnsembleConfig{Servers: 2})
	require.Equal(t, []string{"zk-1:2888:3888:participant", "zk-2:2888:3888:participant"}, published)

	published, _ = lines(zk.EnsembleConfig{Servers: 2, Clients: func(int64) []zk.Endpoint { return []zk.Endpoint{{Address: "127.0.0.1:0"}} }})
	require.Equal(t, []string{"127.0.0.1:2888:3888:participant", "127.0.0.1:2889:3889:participant"}, published)

	published, addresses := lines(zk.EnsembleConfig{Servers: 2, Network: &struct {
		net.Dialer
		net.ListenConfig
	}{}})
	for i, address := range addresses {
		require.Regexp(t, fmt.Sprintf(`^127\.0\.0\.1:\d+:\d+:participant;%s$`, address), published[i])
	}
}
