//go:build integration

package server_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/ensemble"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

const tick = ensemble.TickTime / 5

// resting runs a test on three idle servers, beginning at several points of a rest.
func resting(t *testing.T, test func(*testing.T, *flock)) {
	for into := time.Millisecond; into < beat.IdlePeriod; into += 32 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			f := newFlock(t, nil)
			for id := int64(1); id <= 3; id++ {
				f.start(id, true, specs(1, 2, 3)...)
			}
			f.ready(1, 2, 3)
			time.Sleep(beat.Next(time.Second, beat.IdlePeriod) + into)
			test(t, f)
		})
	}
}

func (f *flock) connectFor(at int64, timeout time.Duration) *zk.Client {
	c, err := zk.Connect(f.t.Context(), zk.ClientConfig{Servers: []string{flockSpec(at).Client}, Network: f.memory, SessionTimeout: timeout})
	require.NoError(f.t, err)
	return c
}

func TestIdleServersRest(t *testing.T) {
	resting(t, func(t *testing.T, f *flock) {
		ticks := func() (n int) {
			for _, s := range f.servers {
				s.OnLoop(t.Context(), func(l *server.Loop) { n += l.Ticks() })
			}
			return n / len(f.servers)
		}
		for id := range f.servers {
			defer f.connectFor(id, time.Second).Close()
		}
		before := ticks()
		time.Sleep(100 * beat.IdlePeriod)
		require.InDelta(t, 100, ticks()-before, 20)
	})
}

// With the times of an mq.Node, servers sleep for a fifth of SyncLimit, and still give a silent leader up on time.
func TestServersWithALongSyncLimitSleepLonger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const tickTime, syncLimit = 200 * time.Millisecond, 10
		f := newFlock(t, func(c *servercfg.Config) {
			c.TickTime = tickTime
			c.SyncLimit = syncLimit
		})
		f.startAll(3)
		old := f.leader()
		follower := f.servers[old%3+1]
		status := func() (ticks int, leader zab.ServerID) {
			follower.OnLoop(t.Context(), func(l *server.Loop) { ticks, leader = l.Ticks(), l.Peer().Status().Leader })
			return ticks, leader
		}
		defer f.connectFor(old%3+1, 6*time.Second).Close()

		before, _ := status()
		time.Sleep(40 * time.Second)
		after, leader := status()
		require.InDelta(t, 100, after-before, 20)
		require.EqualValues(t, old, leader)

		defer f.connectFor(old%3+1, time.Second).Close()
		time.Sleep(10 * time.Second)
		last, _ := status()
		require.GreaterOrEqual(t, last-after, 90, "a short session spans ten sleeps")

		f.memory.Isolate(fmt.Sprintf("zk-%d", old), "zk-1", "zk-2", "zk-3")
		time.Sleep(syncLimit*tickTime + tickTime)
		_, leader = status()
		require.NotEqualValues(t, old, leader)
	})
}

func TestLoneServerSleepsLongAndEndsSessionsOnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 6 * time.Second
		f := newFlock(t, nil)
		f.start(1, true, specs(1)...)
		f.ready(1)
		ticks := func() (n int) {
			f.servers[1].OnLoop(t.Context(), func(l *server.Loop) { n = l.Ticks() })
			return n
		}
		c := f.connectFor(1, timeout)
		require.Equal(t, timeout, c.SessionTimeout())
		before := ticks()
		time.Sleep(100*beat.QuietPeriod + 370*time.Millisecond)
		require.Less(t, ticks()-before, 200, "a server with peers takes 1000")

		_, err := c.Create(t.Context(), "/a", nil, zk.Ephemeral) // a write renews the session at once
		require.NoError(t, err)
		c.Abandon()
		tree := f.servers[1].Tree()
		last := tree.Published()
		time.Sleep(timeout - tick)
		require.Equal(t, last, tree.Published())
		time.Sleep(ensemble.TickTime + 4*tick) // its bucket, and the next housekeeping
		require.Equal(t, last+1, tree.Published())
	})
}

func TestPauseDuringALongSleepSparesSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		f.start(1, true, specs(1)...)
		f.ready(1)
		countedOf := func(pause time.Duration) (counted time.Duration) {
			time.Sleep(beat.Next(3*time.Second, beat.QuietPeriod) + time.Millisecond) // a sleep has just begun
			f.servers[1].OnLoop(t.Context(), func(l *server.Loop) { counted = l.WakeAfter(func() { time.Sleep(pause) }) })
			return counted
		}

		require.Equal(t, beat.QuietPeriod, countedOf(beat.QuietPeriod), "a sleep that ends on time counts")
		require.Equal(t, beat.IdlePeriod+ensemble.TickTime, countedOf(10*time.Second))
		require.Less(t, countedOf(beat.QuietPeriod), 2*beat.IdlePeriod, "the next sleeps are short")
	})
}

func TestShortestSessionsOutliveRests(t *testing.T) {
	resting(t, func(t *testing.T, f *flock) {
		for _, ticks := range []time.Duration{2, 4} {
			c := f.connectFor(f.leader()%3+1, ticks*ensemble.TickTime)
			time.Sleep(3 * time.Second)
			require.NoError(t, c.Sync(t.Context(), "/"))
			require.NoError(t, c.Close())
		}
	})
}

func TestSessionEndsOnTimeAtRest(t *testing.T) {
	resting(t, func(t *testing.T, f *flock) {
		tree := f.servers[f.leader()].Tree()
		_, answered := f.hello(f.leader()%3+1, jute.ConnectResponse{Password: make([]byte, server.PasswordBytes)})
		require.True(t, answered)
		synctest.Wait()
		created := tree.Published()
		time.Sleep(time.Second - tick)
		require.Equal(t, created, tree.Published())
		time.Sleep(ensemble.TickTime + 4*tick) // its bucket, and the next housekeeping
		require.Equal(t, created+1, tree.Published())
	})
}

func TestSilenceIsNoticedOnTimeAtRest(t *testing.T) {
	resting(t, func(t *testing.T, f *flock) {
		const limit = ensemble.SyncLimit * ensemble.TickTime
		old := f.leader()
		loyal := func() (n int) {
			for _, s := range f.servers {
				s.OnLoop(t.Context(), func(l *server.Loop) {
					if l.Peer().Status().Leader == zab.ServerID(old) {
						n++
					}
				})
			}
			return n
		}
		f.memory.Isolate(fmt.Sprintf("zk-%d", old), "zk-1", "zk-2", "zk-3")
		time.Sleep(beat.Next(0, beat.IdlePeriod) - beat.IdlePeriod + limit - tick) // from the last ping
		require.Equal(t, 3, loyal())
		synctest.Sleep(2 * tick)
		require.Zero(t, loyal())
	})
}

func TestLoopYieldsOnlyAfterBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		for id := int64(1); id <= 3; id++ {
			f.start(id, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		time.Sleep(beat.Next(time.Second, beat.IdlePeriod) + time.Millisecond) // between two ticks
		leader := f.servers[f.leader()]
		yielding := func() (n int) {
			synctest.Wait()
			for _, s := range f.servers {
				s.OnLoop(t.Context(), func(l *server.Loop) { n += min(l.Gathers(), 1) })
			}
			return n
		}
		nothing := tree.AppendTxn(nil, &tree.Txn{Kind: tree.KindNone})
		write := func(together int) {
			leader.OnLoop(t.Context(), func(l *server.Loop) {
				for range together {
					l.Request(nothing, func(jute.Code) {})
				}
			})
			synctest.Wait()
		}
		write(8)
		require.Equal(t, 3, yielding())
		for range server.GatherRounds {
			write(1)
		}
		require.Zero(t, yielding())
	})
}
