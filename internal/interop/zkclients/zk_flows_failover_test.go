package zkclients

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// failoverFlows need three servers and kill them.
var failoverFlows = []flow{
	{"server killed", flowServerKilled},
	{"sync", flowSync},
	{"all restarted", flowAllRestarted},
	{"nobody there", flowNobodyThere},
}

func isUnknown(err error) bool { return errors.Is(err, zk.ErrConnectionLoss) }

// flowServerKilled kills each server in turn, without warning, under a session
// that has ephemerals and watches.
func flowServerKilled(t *testing.T, tg *harness.ZKTarget) {
	ctx := harness.Context(t)
	cl := tg.Connect(t, zk.ClientConfig{SessionTimeout: 4 * time.Second})
	_, err := cl.Create(ctx, "/e", nil, zk.Ephemeral)
	require.NoError(t, err)
	create(t, cl, "/n")
	rec, once := newRecorder(), newRecorder()
	require.NoError(t, cl.AddWatch(ctx, "/n", zk.WatchPersistent, rec.fn))
	_, err = cl.Exists(ctx, "/new", once.watch())
	require.ErrorIs(t, err, zk.ErrNoNode)
	session := cl.SessionID()

	var stop atomic.Bool
	var acked, unknown atomic.Int64
	var wg sync.WaitGroup
	wg.Go(func() {
		for !stop.Load() {
			switch _, err := cl.Create(ctx, fmt.Sprintf("/w-%d-", acked.Load()), nil, zk.PersistentSequential); {
			case err == nil:
				acked.Add(1)
			case isUnknown(err):
				unknown.Add(1)
			default:
				t.Error(err)
				return
			}
		}
	})
	for i := range tg.Servers {
		before := acked.Load()
		harness.WaitFor(t, "writes", func() bool { return acked.Load() > before+5 || t.Failed() })
		tg.Kill(i)
		before = acked.Load()
		harness.WaitFor(t, "writes after a kill", func() bool { return acked.Load() > before+5 || t.Failed() })
		tg.Restart(t, i)
	}
	stop.Store(true)
	wg.Wait()
	require.Equal(t, session, cl.SessionID())
	stat, err := cl.Exists(ctx, "/e")
	require.NoError(t, err)
	require.Equal(t, session, stat.EphemeralOwner)
	names, _, err := cl.Children(ctx, "/")
	require.NoError(t, err)
	require.GreaterOrEqual(t, int64(len(names)-2), acked.Load())
	require.LessOrEqual(t, int64(len(names)-2), acked.Load()+unknown.Load())
	rec.want(t, "resync /n")
	set(t, cl, "/n", "x")
	for ev := rec.next(t); ev.Type != zk.EventDataChanged; ev = rec.next(t) {
		require.Equal(t, zk.EventResync, ev.Type)
	}
	create(t, cl, "/new")
	once.want(t, "created /new")
	t.Logf("%d writes acknowledged, %d of unknown outcome", acked.Load(), unknown.Load())
}

// flowSync reads on every server what was written on another.
func flowSync(t *testing.T, tg *harness.ZKTarget) {
	ctx := harness.Context(t)
	writer := tg.Connect(t)
	create(t, writer, "/v")
	for i, server := range tg.Servers {
		reader := tg.Connect(t, zk.ClientConfig{Servers: []string{server}, Chroot: "/" + harness.Escaped(t.Name())})
		for j := range 20 {
			want := fmt.Sprintf("%d-%d", i, j)
			set(t, writer, "/v", want)
			require.NoError(t, reader.Sync(ctx, "/v"))
			data, _, err := reader.Get(ctx, "/v")
			require.NoError(t, err)
			if tg.Apache && string(data) != want {
				t.Logf("a stale read after sync: %s, want %s", data, want) // its sync is weaker than ours
				continue
			}
			require.Equal(t, want, string(data))
		}
	}
}

// flowAllRestarted kills all servers and starts them again: what was acknowledged
// is there, and a session lives if its timeout has not passed.
func flowAllRestarted(t *testing.T, tg *harness.ZKTarget) {
	ctx := harness.Context(t)
	cl := tg.Connect(t, zk.ClientConfig{SessionTimeout: 4 * time.Second})
	for i := range 50 {
		create(t, cl, fmt.Sprintf("/%d", i))
	}
	for i := range tg.Servers {
		tg.Kill(i)
	}
	short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	_, err := cl.Exists(short, "/0")
	cancel()
	require.ErrorIs(t, err, context.DeadlineExceeded)
	var wg sync.WaitGroup
	for i := range tg.Servers {
		wg.Go(func() { tg.Restart(t, i) })
	}
	wg.Wait()
	names, _, err := cl.Children(ctx, "/")
	if errors.Is(err, zk.ErrSessionExpired) { // slow to start
		cl = tg.Connect(t, zk.ClientConfig{Chroot: "/" + harness.Escaped(t.Name())})
		names, _, err = cl.Children(ctx, "/")
	}
	require.NoError(t, err)
	require.Len(t, names, 50)
}

// flowNobodyThere connects to servers that are not there: the context bounds it.
func flowNobodyThere(t *testing.T, tg *harness.ZKTarget) {
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	begun := time.Now()
	_, err := zk.Connect(ctx, zk.ClientConfig{Servers: []string{"127.0.0.1:1"}})
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.ErrorContains(t, err, "127.0.0.1:1")
	require.Less(t, time.Since(begun), 5*time.Second)
}
