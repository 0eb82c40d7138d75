//go:build integration

package server

import (
	"errors"
	"math/rand/v2"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// alone starts a server that is its own ensemble, on a disk that do is asked about.
func alone(t *testing.T, cfg servercfg.Config, disk *vfs.Mem, do func(vfs.Op) error) *Server {
	t.Helper()
	cfg.ID, cfg.Servers, cfg.Bootstrap = 1, []membership.ServerSpec{{ID: 1, Peer: "127.0.0.1:1"}}, true
	cfg.FS, cfg.DataDir = vfs.Inject(disk, do), "zk-1"
	s, err := Start(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	require.NoError(t, s.Ready(t.Context()))
	return s
}

func nothing(vfs.Op) error { return nil }

func pipeConn(t *testing.T, s *Server) *conn {
	near, far := net.Pipe()
	t.Cleanup(func() { _, _ = near.Close(), far.Close() })
	return newConn(s.front, near, s.front.nextConn.Add(1))
}

func createTxn(path string) []byte {
	return tree.AppendTxn(nil, &tree.Txn{Kind: tree.KindOp, Features: tree.FeatureInternal, Op: jute.Op{
		Type: jute.OpCreate, Path: path, ACL: jute.OpenACL(),
	}})
}

// A session that ended between the leader's word and the registration of its
// connection is not served: endSession would not have found the connection, and
// its client would believe in ephemerals that are gone (P8).
func TestDeadSessionIsNotRegistered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := alone(t, servercfg.Config{}, vfs.NewMem(), nothing)
		c := pipeConn(t, s)
		c.session = 4711
		require.False(t, s.front.register(c))
		create := tree.AppendTxn(nil, &tree.Txn{Kind: tree.KindCreateSession, Session: 4711, Timeout: 4000, Owner: 1})
		o, ok := s.front.submitAndWait(t.Context(), &submission{kind: peer.WorkWrite, txn: create})
		require.True(t, ok)
		require.Equal(t, jute.CodeOK, o.code)
		require.True(t, s.front.register(c), "whoever has the outcome finds the session")
		attach := tree.AppendTxn(nil, &tree.Txn{Kind: tree.KindAttachSession, Session: 4711, Timeout: 4000, Owner: 2})
		_, ok = s.front.submitAndWait(t.Context(), &submission{kind: peer.WorkWrite, txn: attach})
		require.True(t, ok)
		require.False(t, s.front.register(c), "it has gone to another server")
		require.NoError(t, s.Close())
	})
}

// What a closed connection's reader hands in late is not done: its client may
// have written more in the same session on another connection.
func TestLateWriteOfClosedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := alone(t, servercfg.Config{}, vfs.NewMem(), nothing)
		c := pipeConn(t, s)
		c.close(errSessionMoved)
		s.inbox.push(event{kind: eventSubmission, submission: &submission{kind: peer.WorkWrite, txn: createTxn("/late"), conn: c, op: &operation{}}})
		o, ok := s.front.submitAndWait(t.Context(), &submission{kind: peer.WorkWrite, txn: createTxn("/in-time")})
		require.True(t, ok)
		require.Equal(t, jute.CodeOK, o.code)
		late, _ := s.tree.Load().Lookup("/late")
		require.False(t, late.Exists())
		inTime, _ := s.tree.Load().Lookup("/in-time")
		require.True(t, inTime.Exists())
		require.NoError(t, s.Close())
	})
}

// Nothing is published while somebody reads: between the two, an event would have
// its place behind a reply that shows the change (R4).
func TestNothingIsPublishedUnderAReader(t *testing.T) {
	s := alone(t, servercfg.Config{}, vfs.NewMem(), nothing)
	answered := make(chan outcome, 1)
	done := func(o outcome) { answered <- o }
	s.front.publishMu.RLock()
	unlock := sync.OnceFunc(s.front.publishMu.RUnlock)
	defer unlock()
	before, commits := s.tree.Load().Published(), s.stats.Commits.Load()
	s.inbox.push(event{kind: eventSubmission, submission: &submission{kind: peer.WorkWrite, txn: createTxn("/n"), done: done}})
	for s.stats.Commits.Load() == commits {
		runtime.Gosched()
	}
	for range 1000 {
		runtime.Gosched()
		require.Equal(t, before, s.tree.Load().Published())
	}
	unlock()
	require.Equal(t, jute.CodeOK, (<-answered).code)
	require.Less(t, before, s.tree.Load().Published())
}

// A write that came to the disk of a killed server after it was cloned is not
// acknowledged: the clone, from which the server starts again, lacks it.
func TestKilledServerAcknowledgesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		var armed, killed atomic.Bool
		var log testlog.Buffer
		s := alone(t, servercfg.Config{Logger: log.Logger(), Killed: &killed}, disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && armed.CompareAndSwap(true, false) {
				killed.Store(true)
				disk.CrashClone(rand.New(rand.NewPCG(1, 1)))
			}
			return nil
		})
		armed.Store(true)
		_, ok := s.front.submitAndWait(s.ctx, &submission{kind: peer.WorkWrite, txn: createTxn("/x")})
		require.False(t, ok)
		<-s.Done()
		require.ErrorIs(t, s.Err(), ErrKilled)
		require.NotContains(t, log.String(), "level=ERROR", "a kill is no failure of the disk")
	})
}

// A snapshot that cannot be begun lets go of the versions that it pinned, and
// the server goes on.
func TestFailedSnapshotIsReleased(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		full := errors.New("disk is full")
		var failed atomic.Int32
		s := alone(t, servercfg.Config{}, vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpCreate && strings.Contains(op.Name, "snapshot.") {
				failed.Add(1)
				return full
			}
			return nil
		})
		handle := make(chan *snapshot.Handle)
		s.inbox.push(event{kind: eventCall, call: func(s *loop) {
			h := s.snapshots.pin(nil)
			s.snapshots.busy = true
			s.goroutines.Go(func() { s.snapshots.save(h); handle <- h })
		}})
		h := <-handle
		require.EqualValues(t, 1, failed.Load())
		require.Panics(t, func() { _, _, _ = h.Append(nil, 1) }, "it is closed")
		_, ok := s.front.submitAndWait(t.Context(), &submission{kind: peer.WorkWrite, txn: createTxn("/on")})
		require.True(t, ok)
		require.NoError(t, s.Close())
	})
}

// The bytes of writes make a snapshot due, not only their number: a restart
// reads what is above it into memory.
func TestSnapshotByBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var saved atomic.Int32
		s := alone(t, servercfg.Config{SnapBytes: 10_000}, vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpRename && strings.Contains(op.Name, "snapshot.") {
				saved.Add(1)
			}
			return nil
		})
		for i := range 4 {
			txn := tree.AppendTxn(nil, &tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: "p", Value: make([]byte, 4000+i)})
			_, ok := s.front.submitAndWait(t.Context(), &submission{kind: peer.WorkWrite, txn: txn})
			require.True(t, ok)
		}
		time.Sleep(5 * time.Second)
		require.EqualValues(t, 1, saved.Load())
		require.NoError(t, s.Close())
	})
}
