//go:build integration

package server_test

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/zk"
)

// clockTest is an ensemble whose servers have clocks that the test sets.
type clockTest struct {
	*testing.T
	clocks clock.Machines
	c      *zk.Client
	e      *zk.Ensemble
}

func withClocks(t *testing.T, servers int, fn func(t *clockTest)) {
	synctest.Test(t, func(t *testing.T) {
		network, clocks := zk.NewMemoryNetwork(), clock.Machines{}
		for id := range int64(servers) {
			clocks[id+1] = clock.NewMachine()
		}
		memnet.Attach(memnet.Of(network), clocks)
		e, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{
			Servers: servers, Network: network, Server: zk.Config{ExtendedTypes: true, ContainerCheckInterval: 500 * time.Millisecond},
		})
		require.NoError(t, err)
		defer e.Close()
		c, err := e.Connect(t.Context())
		require.NoError(t, err)
		defer c.Close()
		fn(&clockTest{t, clocks, c, e})
	})
}

func (t *clockTest) create(path string, ttl time.Duration) {
	_, err := t.c.Create(t.Context(), path, nil, zk.PersistentTTL(ttl))
	require.NoError(t, err)
}

// after returns the root's children after a while.
func (t *clockTest) after(d time.Duration) []string {
	time.Sleep(d)
	names, _, err := t.c.Children(t.Context(), "/")
	require.NoError(t, err)
	return names
}

func TestOneWrongClockExpiresNoZnode(t *testing.T) {
	withClocks(t, 3, func(t *clockTest) {
		t.create("/day", 24*time.Hour)
		for id := range int64(3) { // one of them leads
			for _, wrong := range []time.Duration{48 * time.Hour, -48 * time.Hour} {
				t.after(2 * time.Second)
				t.clocks[id+1].Set(wrong)
				t.create("/brief", 2*time.Second)
				stat, err := t.c.Exists(t.Context(), "/brief")
				require.NoError(t, err)
				require.WithinDuration(t, time.Now(), stat.ModifiedAt(), time.Second)
				require.ElementsMatch(t, []string{"day", "zookeeper"}, t.after(3*time.Second))
				t.clocks[id+1].Set(0)
			}
		}
	})
}

// One server of three is down, and another has started with a clock that is far ahead.
func TestTieOfClocksExpiresNoZnode(t *testing.T) {
	for _, wrong := range []int64{1, 2} { // one of them leads
		withClocks(t, 3, func(t *clockTest) {
			t.create("/day", 24*time.Hour)
			t.after(time.Second)
			require.NoError(t, t.e.Kill(3))
			require.NoError(t, t.e.Kill(wrong))
			t.clocks[wrong].Set(48 * time.Hour)
			require.NoError(t, t.e.Restart(t.Context(), wrong))

			t.after(3 * time.Second)
			t.create("/brief", 2*time.Second)
			require.ElementsMatch(t, []string{"day", "zookeeper"}, t.after(4*time.Second))
		})
	}
}

func TestMetricsNameAWrongClock(t *testing.T) {
	withClocks(t, 3, func(t *clockTest) {
		t.clocks[1].Set(-time.Hour)
		t.after(2 * time.Second)
		for id, want := range map[int64]string{1: "-3600.0", 2: "0.0"} {
			w := httptest.NewRecorder()
			t.e.Server(id).MetricsHandler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
			require.Contains(t, w.Body.String(), "\nvivarium_zookeeper_clock_offset_seconds "+want+"\n")
		}
	})
}

func TestTTLsGoOnAfterACorrection(t *testing.T) {
	withClocks(t, 1, func(t *clockTest) {
		t.clocks[1].Set(48 * time.Hour)
		t.create("/meanwhile", 4*time.Second)
		t.create("/refreshed", 4*time.Second)
		t.clocks[1].Set(0)
		t.create("/after", 4*time.Second)
		require.Len(t, t.after(3*time.Second), 4)
		stat, err := t.c.Set(t.Context(), "/refreshed", nil, zk.AnyVersion)
		require.NoError(t, err)
		require.WithinDuration(t, time.Now(), stat.ModifiedAt(), time.Second)
		require.ElementsMatch(t, []string{"refreshed", "zookeeper"}, t.after(3*time.Second))
	})
}

func TestTTLsOfASlowClockOutlastItsCorrection(t *testing.T) {
	for _, restart := range []bool{false, true} {
		withClocks(t, 1, func(t *clockTest) {
			_, err := t.c.Create(t.Context(), "/earlier", nil, zk.Persistent)
			require.NoError(t, err)
			t.clocks[1].Set(-48 * time.Hour)
			t.create("/brief", 5*time.Second)
			t.create("/hour", time.Hour)
			t.after(time.Second)

			t.clocks[1].Set(0)
			t.create("/later", 24*time.Hour)
			if restart {
				require.NoError(t, t.e.Kill(1))
				require.NoError(t, t.e.Restart(t.Context(), 1))
			}
			require.ElementsMatch(t, []string{"earlier", "brief", "hour", "later", "zookeeper"}, t.after(2*time.Second))
			require.ElementsMatch(t, []string{"earlier", "hour", "later", "zookeeper"}, t.after(6*time.Second))

			t.clocks[1].Set(time.Hour)
			require.ElementsMatch(t, []string{"earlier", "later", "zookeeper"}, t.after(time.Second))
		})
	}
}

// No leader runs for a whole time to live.
func TestTTLsGoOnBehindAZnodeThatIsDatedAhead(t *testing.T) {
	withClocks(t, 1, func(t *clockTest) {
		t.clocks[1].Set(1000 * time.Hour)
		_, err := t.c.Create(t.Context(), "/ahead", nil, zk.Persistent)
		require.NoError(t, err)
		t.clocks[1].Set(0)
		t.create("/brief", 5*time.Second)

		for range 3 {
			t.after(3 * time.Second)
			require.NoError(t, t.e.Kill(1))
			require.NoError(t, t.e.Restart(t.Context(), 1))
		}
		require.ElementsMatch(t, []string{"ahead", "zookeeper"}, t.after(2*time.Second))
	})
}
