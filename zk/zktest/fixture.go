package zktest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/inject"
	"github.com/vivarium-go/vivarium/zk"
)

// ownHost is the host on the in-memory network from which Put and the Wait methods connect. Injected faults skip its
// requests.
const ownHost = "zktest"

// await repeats a check until the check returns nil, and then waits until all servers show what the check has seen. The
// check's error describes the state that it found.
func (e *Ensemble) await(what string, check func(ctx context.Context) error) {
	e.t.Helper()
	ctx, cancel := e.context()
	defer cancel()
	err := inject.Await(ctx, memnet.Pace(e.Memory), inject.RequestPeriod, func() error { return check(ctx) })
	if err != nil {
		e.t.Fatalf("zktest: waited %v for %s: %v", e.patience(), what, err)
	}
	e.awaitApplied()
}

// awaitApplied waits until every server that follows the leader has applied what any server has applied by now. The
// code under test may read from any of them. A server that does not serve catches up before it serves again.
func (e *Ensemble) awaitApplied() {
	e.t.Helper()
	ctx, cancel := e.context()
	defer cancel()
	newest := e.newestStatus()
	err := inject.Await(ctx, memnet.Pace(e.Memory), inject.MemoryPeriod, func() error {
		leader := e.newestStatus().Leader // not e.Leader, which may return a deposed leader that is cut off
		for _, id := range e.IDs() {
			server := e.Server(id)
			if server == nil || server.Err() != nil || !memnet.Of(e.Memory).Connects(Host(id), Host(leader)) {
				continue
			}
			if status := server.Status(); status.Serving && status.Zxid < newest.Zxid {
				return fmt.Errorf("server %d is at %#x", id, status.Zxid)
			}
		}
		return nil
	})
	if err != nil {
		e.t.Fatalf("zktest: waited %v for all servers to apply zxid %#x: %v", e.patience(), newest.Zxid, err)
	}
}

// newestStatus returns the status of the running server that has applied most.
func (e *Ensemble) newestStatus() (newest zk.ServerStatus) {
	for _, id := range e.IDs() {
		server := e.Server(id)
		if server == nil || server.Err() != nil {
			continue
		}
		if status := server.Status(); status.Zxid > newest.Zxid {
			newest = status
		}
	}
	return newest
}

// ownClient returns the client of Put and the Wait methods, after a sync with the leader. It connects again if the
// session has ended.
func (e *Ensemble) ownClient(ctx context.Context) (*zk.Client, error) {
	if client := e.client.Load(); client != nil && client.Err() == nil {
		return client, client.Sync(ctx, "/")
	}

	client, err := zk.Connect(ctx, zk.ClientConfig{Servers: e.Addrs(), Network: e.Memory.Host(ownHost), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, err
	}
	e.owner.OnClose(client.Abandon)
	e.client.Store(client)
	return client, client.Sync(ctx, "/")
}

// Put sets a znode's data. It creates the znode and its parents as persistent ones if they are missing. When it
// returns, a client of any server reads that data, unless the server is cut off from the leader.
func (e *Ensemble) Put(znode, data string) {
	e.t.Helper()
	ctx, cancel := e.context()
	defer cancel()
	if err := e.put(ctx, znode, []byte(data)); err != nil {
		e.t.Fatalf("zktest: put %s: %v", znode, err)
	}
	e.awaitApplied()
}

func (e *Ensemble) put(ctx context.Context, znode string, data []byte) error {
	client, err := e.ownClient(ctx)
	if err != nil {
		return err
	}
	if err := client.EnsurePath(ctx, path.Dir(znode)); err != nil {
		return err
	}

	_, err = client.Create(ctx, znode, data, zk.Persistent)
	if errors.Is(err, zk.ErrNodeExists) {
		_, err = client.Set(ctx, znode, data, zk.AnyVersion)
	}
	return err
}

// WaitData waits until a znode has this data.
func (e *Ensemble) WaitData(znode, want string) {
	e.t.Helper()
	e.await(fmt.Sprintf("%s to hold %.200q", znode, want), func(ctx context.Context) error {
		client, err := e.ownClient(ctx)
		if err != nil {
			return err
		}
		data, _, err := client.Get(ctx, znode)
		if err != nil {
			return err
		}
		if string(data) != want {
			return fmt.Errorf("it holds %.200q", data)
		}
		return nil
	})
}

// WaitChildren waits until a znode has exactly n children, and returns their names, sorted.
func (e *Ensemble) WaitChildren(znode string, n int) (names []string) {
	e.t.Helper()
	e.await(fmt.Sprintf("%d children of %s", n, znode), func(ctx context.Context) error {
		client, err := e.ownClient(ctx)
		if err != nil {
			return err
		}
		names, _, err = client.Children(ctx, znode)
		if err != nil {
			return err
		}
		slices.Sort(names)
		if len(names) != n {
			return fmt.Errorf("it has %d: %q", len(names), names[:min(len(names), 20)])
		}
		return nil
	})
	return names
}

// WaitGone waits until a znode does not exist.
func (e *Ensemble) WaitGone(znode string) {
	e.t.Helper()
	e.await(znode+" to go", func(ctx context.Context) error {
		client, err := e.ownClient(ctx)
		if err != nil {
			return err
		}
		stat, err := client.Exists(ctx, znode)
		if errors.Is(err, zk.ErrNoNode) {
			return nil
		}
		if err != nil {
			return err
		}
		return fmt.Errorf("it has %d children and the ephemeral owner %#x", stat.NumChildren, stat.EphemeralOwner)
	})
}
