//go:build integration

package server

import (
	"io"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/digest"
	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
)

// These tests build single parts, without a Server or a loop.

func testEnv(t *testing.T, cfg servercfg.Config) *env {
	cfg.ID, cfg.Servers = 1, []membership.ServerSpec{{ID: 1, Peer: "127.0.0.1:1"}}
	cfg, err := cfg.WithDefaults()
	require.NoError(t, err)
	return newEnv(t.Context(), cfg, cfg.Logger)
}

func TestDiskWriterRetriesAllButDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &diskWriter{env: testEnv(t, servercfg.Config{})}
		results := []error{syscall.EIO, &txnlog.Damage{Err: io.EOF}}
		var states []string
		err := disk.retryWrite(func() error {
			state, _ := disk.condition.State()
			states = append(states, state)
			return results[len(states)-1]
		})
		require.True(t, txnlog.IsDamage(err))
		require.Equal(t, []string{diskhealth.OK, diskhealth.Failing}, states)
	})
}

func TestSnapshotterSavesOneAtATime(t *testing.T) {
	e := testEnv(t, servercfg.Config{SnapCount: 2})
	store, _, err := txnlog.Open(datadir.StoreConfig(&e.cfg, e.tree.Store))
	require.NoError(t, err)
	defer store.Close()
	snapshots := snapshotter{env: e, disk: new(diskWriter), digests: digest.New(digest.Host{})}
	snapshots.disk.store.Store(store)

	for _, want := range []int{0, 1, 0, 0} { // no loop takes note of the first snapshot's end
		snapshots.countEntry(1)
		snapshots.saveIfDue()
		e.goroutines.Wait()
		require.Len(t, e.inbox.take(nil), want)
	}
}

func TestServersSaveSnapshotsAtDifferentWrites(t *testing.T) {
	for _, cfg := range []servercfg.Config{{SnapCount: 160}, {SnapBytes: 160}} {
		var dueAt []int
		for _, id := range []int64{1, 2, 3, 8, 9} {
			e := testEnv(t, cfg)
			e.cfg.ID = id
			store, _, err := txnlog.Open(datadir.StoreConfig(&e.cfg, e.tree.Store))
			require.NoError(t, err)
			snapshots := snapshotter{env: e, disk: new(diskWriter), digests: digest.New(digest.Host{})}
			snapshots.disk.store.Store(store)

			writes := 0
			for ; !snapshots.busy; writes++ {
				snapshots.countEntry(1)
				snapshots.saveIfDue()
			}
			dueAt = append(dueAt, writes)
			e.goroutines.Wait()
			require.NoError(t, store.Close())
		}
		require.Equal(t, []int{160, 150, 140, 90, 160}, dueAt)
	}
}

func TestSpaceGuardLetsAFullTreeShrink(t *testing.T) {
	guard := spaceGuard{env: testEnv(t, servercfg.Config{TreeBytesMax: 1})}
	for op, want := range map[jute.OpCode]bool{jute.OpCreate: false, jute.OpDelete: true} {
		txn := &tree.Txn{Kind: tree.KindOp, Session: 1, Op: jute.Op{Type: op, Path: "/a"}}
		require.Equal(t, want, guard.hasMemoryFor(txn, 100), op)
	}
}

func TestRenewerDisconnectsOnlyUnconfirmedClients(t *testing.T) {
	for _, confirmed := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			front := newFrontend(testEnv(t, servercfg.Config{}))
			near, _ := net.Pipe()
			c := newConn(front, near, 1)
			c.session, c.timeout = 7, 3*time.Second
			front.clients[c.id], front.bySession[c.session] = c, c
			var touch peer.Work
			leases := renewer{front: front, hasLeader: func() bool { return true }, submit: func(w peer.Work) { touch = w }}

			c.MarkAlive()
			leases.touchSessions()
			require.Equal(t, []int64{7}, touch.Sessions)
			if confirmed {
				leases.onRenewed(&touch)
			}
			testwait.Sleep(2 * time.Second)
			leases.touchSessions()
			require.Equal(t, !confirmed, c.ended())
		})
	}
}

func TestFrontendKeepsOneConnectionForASession(t *testing.T) {
	front := newFrontend(testEnv(t, servercfg.Config{}))
	front.localSessions.add(7, 4000, 0)
	connect := func() *conn {
		near, _ := net.Pipe()
		c := newConn(front, near, front.nextConn.Add(1))
		c.session = 7
		c.hasLocalSession.Store(true)
		return c
	}

	first, second := connect(), connect()
	require.True(t, front.register(first))
	require.True(t, front.register(second))
	require.ErrorIs(t, first.closeReason(), errSessionMoved)

	front.stepAside()
	require.ErrorIs(t, second.closeReason(), errSteppedAside)
	require.False(t, front.register(connect()))
}

func TestWriterReleasesTheBudgetOfAClosedSocket(t *testing.T) {
	front := newFrontend(testEnv(t, servercfg.Config{}))
	near, _ := net.Pipe()
	c := newConn(front, near, 1)
	c.appendOutput(make([]byte, 2*outputFreeBytes))
	require.Positive(t, front.outputBudget.Bytes())

	c.HangUp(errSlowClient) // setting a deadline fails from now on
	c.runWriter()
	require.Zero(t, front.outputBudget.Bytes())
}

// drainedSocket takes every write at once.
type drainedSocket struct{}

func (drainedSocket) WriteNow(p []byte) (int, error) { return len(p), nil }

// A read may reserve for its reply and then discard that reply, which leaves a small buffer with a reservation.
func TestFlushKeepsTrackOfAnUnusedReservation(t *testing.T) {
	front := newFrontend(testEnv(t, servercfg.Config{}))
	near, _ := net.Pipe()
	c := newConn(front, near, 1)
	c.output.direct = drainedSocket{}
	discarded := readOp{c: c, out: make([]byte, 2*outputFreeBytes), canWait: true}
	require.True(t, discarded.reserveOutput())
	require.Positive(t, front.outputBudget.Bytes())

	c.reply(1, jute.CodeBadArguments, nil)
	c.flush(writeInline)
	c.close(errClosing)
	require.Zero(t, front.outputBudget.Bytes())
}
