package faults

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// upgradeEnsembleStories are those of ZooKeeper servers.
var upgradeEnsembleStories = []upgradeStory{
	{name: "zk/the leader last", from: inWindow, run: func(t *testing.T, old, now build) { upgradeOneByOne(t, old, now, "follower") }},
	{name: "zk/the leader first", from: inWindow, long: true, run: func(t *testing.T, old, now build) { upgradeOneByOne(t, old, now, "leader") }},
	{name: "zk/both versions and kill -9", from: inWindow, run: upgradeWithKills},
	{name: "zk/one was away", from: inWindow, run: upgradeWithoutOne},
	{name: "zk/one has lost its disk", from: inWindow, run: upgradeWithLostDisk},
	{name: "zk/refused", from: beforeWindow, run: serverRefusesToJoin},
	{name: "zk/all at once", run: func(t *testing.T, old, now build) { upgradeAtOnce(t, 3, old, now) }},
	{name: "zk/a server alone", run: func(t *testing.T, old, now build) { upgradeAtOnce(t, 1, old, now) }},
}

// upgradeOneByOne replaces a server at a time, one in the given role where there is
// one left.
func upgradeOneByOne(t *testing.T, old, now build, first string) {
	e := startMembers(t, 3, old)
	l := e.load()
	for range e.members {
		l.goesOn()
		e.replace(e.next(now, first), now)
	}
	l.check()
}

// next is a member that does not run b, in the given role if there is one.
func (e *ensemble) next(b build, role string) (next *member) {
	e.t.Helper()
	e.leader()
	for _, m := range e.members {
		if m.path != b.vivarium && (next == nil || m.mode() == role) {
			next = m
		}
	}
	require.NotNil(e.t, next)
	return next
}

// upgradeWithKills has an ensemble of both versions go on for a while, in which its
// leaders are killed, and everybody at last.
func upgradeWithKills(t *testing.T, old, now build) {
	kills := 6
	if testing.Short() {
		kills = 1
	}
	e := startMembers(t, 3, old)
	l := e.load()
	led := map[string]int{}
	for range e.members {
		l.goesOn()
		e.replace(e.next(now, "follower"), now)
		for range kills {
			l.goesOn()
			m := e.leader()
			led[m.path]++
			m.Kill()
			l.goesOn()
			e.start(m, build{vivarium: m.path})
		}
		l.goesOn()
		for _, m := range e.members {
			m.Kill()
		}
		for _, m := range e.members {
			m.start(t, build{vivarium: m.path})
		}
		e.serve(e.members...)
	}
	l.check()
	require.Positive(t, led[old.vivarium], "no leader of the release was killed")
	require.Positive(t, led[now.vivarium], "no leader of today was killed")
}

// upgradeWithoutOne replaces all servers but one, which is away meanwhile and comes
// back as it was. Then one that was replaced goes back to the release.
func upgradeWithoutOne(t *testing.T, old, now build) {
	e := startMembers(t, 3, old)
	l := e.load()
	l.goesOn()
	away := e.next(now, "follower")
	away.Stop(t)
	for _, m := range e.members {
		if m != away {
			l.goesOn()
			e.replace(m, now)
		}
	}
	l.goesOn()
	l.mayServe(away, old)
	e.start(away, now)
	m := e.leader()
	m.Stop(t)
	l.mayServe(m, old)
	e.start(m, now)
	l.check()
}

// mayServe starts a server of the release among those of today. It serves, or ends
// and says why, and is stopped.
func (l *upgradeLoad) mayServe(m *member, old build) {
	t := l.e.t
	t.Helper()
	m.start(t, old)
	if m.Serves(t) {
		t.Log("a server of the release joins those of today")
		l.goesOn()
		m.Stop(t)
		return
	}
	require.Positive(t, m.Cmd.ProcessState.ExitCode(), m.Said())
	t.Logf("a server of the release is refused by those of today: %s", m.Said())
	l.goesOn()
}

// upgradeWithLostDisk has a server of today begin with an empty disk among those of
// the release, which give it their state, and one of the release among those of today.
func upgradeWithLostDisk(t *testing.T, old, now build) {
	e := startMembers(t, 3, old)
	l := e.load()
	l.goesOn()
	m := e.next(now, "follower")
	m.Stop(t)
	m.wipe(t)
	e.start(m, now)
	for _, other := range e.members {
		if other != m {
			l.goesOn()
			e.replace(other, now)
		}
	}
	l.goesOn()
	m = e.next(old, "follower")
	m.Stop(t)
	m.wipe(t)
	l.mayServe(m, old)
	e.start(m, now)
	l.check()
}

// wipe empties its data directory, but for what its administrator has put there.
func (m *member) wipe(t *testing.T) {
	t.Helper()
	dir := filepath.Dir(m.file)
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	wiped := 0
	for _, f := range files {
		if f.IsDir() {
			wiped++
			require.NoError(t, os.RemoveAll(filepath.Join(dir, f.Name())))
		}
	}
	require.Positive(t, wiped)
}

// upgradeAtOnce stops all servers and starts others on their directories: all that
// was there is, as it was.
func upgradeAtOnce(t *testing.T, n int, old, now build) {
	e := startMembers(t, n, old)
	cl := harness.ConnectTo(t, e.addrs()...)
	plant(t, cl)
	before := allBelow(t, cl, "/old")
	l := e.load()
	l.goesOn()
	for _, m := range e.members {
		m.Stop(t)
	}
	for _, m := range e.members {
		m.start(t, now)
	}
	e.serve(e.members...)
	for _, m := range e.members {
		require.Equal(t, before, allBelow(t, harness.ConnectTo(t, m.addr), "/old"))
	}
	name, err := cl.Create(t.Context(), "/old/s-", nil, zk.PersistentSequential)
	require.NoError(t, err)
	require.Equal(t, "/old/s-0000000009", name, "the parent's counter goes on")
	l.check()
}
