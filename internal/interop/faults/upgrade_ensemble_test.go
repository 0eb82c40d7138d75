package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// member is one server of an ensemble of processes: vivarium zk with a zoo.cfg.
type member struct {
	*harness.Program
	path, file, addr string
}

// ensemble is one of processes, whose programs may differ.
type ensemble struct {
	t       *testing.T
	members []*member
}

// startMembers starts n new servers of one version, or one that stands alone.
func startMembers(t *testing.T, n int, b build) *ensemble {
	t.Helper()
	e := &ensemble{t: t}
	ports := harness.FreePorts(t, 3*n)
	var lines strings.Builder
	for i := range n {
		if n > 1 {
			fmt.Fprintf(&lines, "server.%d=127.0.0.1:%d:%d\n", i+1, ports[3*i], ports[3*i+1])
		}
	}
	for i := range n {
		dir := t.TempDir()
		m := &member{file: filepath.Join(dir, "zoo.cfg"), addr: fmt.Sprintf("127.0.0.1:%d", ports[3*i+2])}
		cfg := fmt.Sprintf("tickTime=200\ninitLimit=50\nsyncLimit=20\nsnapCount=500\nmaxSessionTimeout=40000\ndataDir=%s\nclientPort=%d\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\nextendedTypesEnabled=true\n%s",
			dir, ports[3*i+2], &lines)
		require.NoError(t, os.WriteFile(m.file, []byte(cfg), 0o600))
		require.NoError(t, os.WriteFile(filepath.Join(dir, "myid"), fmt.Appendf(nil, "%d\n", i+1), 0o600))
		e.members = append(e.members, m)
		m.start(t, b, "-new")
	}
	e.serve(e.members...)
	return e
}

func (m *member) start(t *testing.T, b build, flags ...string) {
	t.Helper()
	m.path = b.vivarium
	m.Program = harness.StartProgram(t, filepath.Join(filepath.Dir(m.file), "log"), m.path, append([]string{"zk", "-config", m.file}, flags...)...)
}

// mode is leader, follower or standalone; empty while it is none of these.
func (m *member) mode() string {
	text, err := harness.FourLetterWord(m.addr, "srvr")
	if err != nil {
		return ""
	}
	_, text, _ = strings.Cut(text, "Mode: ")
	mode, _, _ := strings.Cut(text, "\n")
	if mode == "leader" || mode == "follower" || mode == "standalone" {
		return mode
	}
	return ""
}

// serve waits until the members serve and have a leader.
func (e *ensemble) serve(members ...*member) {
	e.t.Helper()
	for _, m := range members {
		require.True(e.t, m.Serves(e.t), "%s ended: %s", m.path, m.Said())
		harness.WaitFor(e.t, "a server that leads or follows", func() bool { return m.mode() != "" })
	}
}

// leader is who leads, as soon as somebody does.
func (e *ensemble) leader() (leader *member) {
	e.t.Helper()
	harness.WaitFor(e.t, "a leader", func() bool {
		for _, m := range e.members {
			if m.mode() == "leader" {
				leader = m
			}
		}
		return leader != nil
	})
	return leader
}

// replace stops a member and starts another version in its place.
func (e *ensemble) replace(m *member, b build) {
	e.t.Helper()
	m.Stop(e.t)
	e.start(m, b)
}

// start starts a member on its directory, and waits until it serves.
func (e *ensemble) start(m *member, b build) {
	e.t.Helper()
	m.start(e.t, b)
	e.serve(m)
}

func (e *ensemble) addrs() (addrs []string) {
	for _, m := range e.members {
		addrs = append(addrs, m.addr)
	}
	return addrs
}

const (
	upgradeClients = 3
	upgradeSession = 5 * time.Second
)

// upgradeLoad is what clients do all the while: some write a history, others keep
// what they have.
type upgradeLoad struct {
	e       *ensemble
	log     *histLog
	keepers []*keeper
	expired atomic.Int64 // sessions of the history
	clients sync.WaitGroup
	end     func() // stops the clients and waits for them
}

func (e *ensemble) load() *upgradeLoad {
	e.t.Helper()
	addrs := e.addrs()
	l := &upgradeLoad{e: e, log: newHistLog(e.t, harness.ConnectTo(e.t, addrs...))}
	l.keepers = []*keeper{keepByOurs(e.t, addrs), keepByGoZookeeper(e.t, addrs)}
	ctx, stop := context.WithCancel(e.t.Context())
	l.end = func() {
		stop()
		l.clients.Wait()
	}
	e.t.Cleanup(func() {
		for _, k := range l.keepers { // where the test has failed, they may wait for servers that are gone
			k.close()
		}
		l.end()
	})
	cfg := zk.ClientConfig{Servers: addrs, SessionTimeout: upgradeSession, OnState: func(s zk.State) {
		if s == zk.StateExpired {
			l.expired.Add(1)
		}
	}}
	pause := func() { <-time.After(time.Millisecond) } // a load that leaves the machine something
	for i := range upgradeClients {
		rng := rand.New(rand.NewPCG(1, uint64(i)))
		l.clients.Go(func() { l.log.lives(ctx.Done(), rng, func() zk.ClientConfig { return cfg }, pause) })
	}
	for _, k := range l.keepers {
		l.clients.Go(func() {
			for ctx.Err() == nil {
				pause()
				if err := k.write(); err != nil {
					e.t.Error(err)
					return
				}
			}
		})
	}
	return l
}

// goesOn waits until clients have been answered for a while, whatever was before.
func (l *upgradeLoad) goesOn() {
	l.e.t.Helper()
	before := l.log.written()
	harness.WaitFor(l.e.t, "writes", func() bool { return l.log.written() > before+100 || l.e.t.Failed() })
	require.False(l.e.t, l.e.t.Failed(), "a client was told something wrong")
}

// check ends the load. All that was acknowledged must be there, on every server, and
// all that clients heard right (P4-P9); no session has ended but by its client.
func (l *upgradeLoad) check() {
	t := l.e.t
	t.Helper()
	l.goesOn()
	l.end()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	counts := map[string]int{}
	for _, m := range l.e.members {
		cl := harness.ConnectTo(t, m.addr)
		for _, k := range l.keepers {
			require.NoError(t, k.check(ctx, cl), "at %s", m.addr)
		}
		l.log.settle(cl, time.Minute)
	}
	for _, k := range l.keepers {
		counts["kept"] += int(k.version)
		counts["kept, answer lost"] += k.unknown
		require.Positive(t, k.version, k.path)
	}
	for _, wrong := range checkHistory(l.log.ops, false) {
		t.Error(wrong)
	}
	require.Zero(t, l.expired.Load(), "sessions expired")
	t.Logf("%v, %v", counts, l.log.counts())
}
