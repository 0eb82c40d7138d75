// Package zkmirror gives a backup the znodes of an ensemble that runs in other processes.
//
// A client cannot ask for a snapshot, and a walk takes longer than the cut may last: the time for which the backup
// makes all appends wait. So a Mirror walks the tree before the cut, while a recursive watch notes what changes. During
// the cut it reads only those znodes again.
//
// # Why the copy is of one moment
//
// Freeze reads the changed znodes by one request, which sees one state of the tree. The events of all earlier writes
// come before its response. If they name no other znode, the whole copy is of that state. Otherwise Freeze tries again
// with those too. An application that keeps writing new znodes may never let that succeed. Freeze then settles for a
// consistent copy of the brokers' own znodes, and returns a warning. Each other znode is still of some moment of the
// cut, and so consistent with the records.
//
// ZooKeeper has no event for a new ACL. One that is set during the backup may be missing.
package zkmirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/zk"
)

const (
	// changedMax bounds the paths that wait to be read again.
	changedMax = 1 << 20
	// catchUpRounds is how often Walk reads what has changed, so that little is left for Freeze.
	catchUpRounds = 3
	// exactRounds and exactTime bound the attempts of Freeze to read all znodes at one moment.
	exactRounds, exactTime = 100, 200 * time.Millisecond
	// namedBytesMax bounds the names in a warning.
	namedBytesMax = 64 << 10
)

// ErrTooLarge is wrapped by the error about a tree beyond Config.BytesMax.
var ErrTooLarge = errors.New("the znodes are too large")

// Config says what a Mirror copies.
type Config struct {
	// Chroot is where the brokers' znodes are. A znode below it that cannot be read is an error, which wraps
	// zk.ErrNoAuth. Any other is left out with its descendants, and named by Freeze.
	Chroot string
	// Public also leaves out the znodes outside Chroot that are not world-readable.
	Public bool
	// BytesMax bounds the memory of the copy.
	BytesMax int64
}

// Mirror is a copy of the znodes that are not ephemeral. Its methods are for one goroutine, in the order Walk, Freeze,
// Each.
type Mirror struct {
	client     *zk.Client
	cfg        Config
	znodes     map[string]*backupfile.Znode
	bytes      int64
	unreadable map[string]bool // the znodes that are left out

	mu struct {
		sync.Mutex
		changed map[string]bool
		lost    bool // events are missing
	}
}

// New returns an empty copy. The client should have ClientConfig.ShowKinds, and ends with the copy.
func New(c *zk.Client, cfg Config) *Mirror {
	m := &Mirror{client: c, cfg: cfg, znodes: map[string]*backupfile.Znode{}, unreadable: map[string]bool{}}
	m.mu.changed = map[string]bool{}
	return m
}

// event notes a changed path, on the client's goroutine. A creation or a deletion also changes the parent, which holds
// the number of its next sequential child.
func (m *Mirror) event(ev zk.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.lost = m.mu.lost || ev.Type == zk.EventResync || len(m.mu.changed) > changedMax
	if m.mu.lost {
		return
	}
	switch ev.Type {
	case zk.EventCreated, zk.EventDeleted:
		m.mu.changed[ev.Path] = true
		m.mu.changed[path.Dir(ev.Path)] = true
	case zk.EventDataChanged:
		m.mu.changed[ev.Path] = true
	}
}

// takeChanged returns the paths that have changed since the last call.
func (m *Mirror) takeChanged() (map[string]bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	changed := m.mu.changed
	m.mu.changed = map[string]bool{}
	if m.mu.lost {
		return nil, errors.New("the watch has missed changes of the znodes")
	}
	return changed, nil
}

// await executes an operation, and waits for the events that came before its response. It uses a callback because the
// client runs the callbacks of events and responses in their order of arrival.
func (m *Mirror) await(ctx context.Context, op zk.Op) error {
	done := make(chan error, 1)
	m.client.Go(ctx, op, func(r zk.OpResult) { done <- r.Err })
	return <-done
}

// Walk copies the tree.
func (m *Mirror) Walk(ctx context.Context) error {
	if err := m.client.AddWatch(ctx, "/", zk.WatchRecursive, m.event); err != nil {
		return err
	}
	if err := m.client.Sync(ctx, "/"); err != nil { // a stale ACL would go unnoticed, since ACL changes fire no event
		return err
	}

	for todo := []string{"/"}; len(todo) > 0; {
		// todo is a stack. Each round takes from its top as many paths as one request may have.
		rest := max(len(todo)-requestPaths, 0)
		found, err := m.copyPaths(ctx, todo[rest:], withChildren)
		if err != nil {
			return err
		}
		todo = todo[:rest]
		for i := range found {
			todo = append(todo, found[i].children...)
		}
	}

	for range catchUpRounds {
		changed, err := m.takeChanged()
		if err != nil {
			return err
		}
		for paths := range slices.Chunk(slices.Sorted(maps.Keys(changed)), requestPaths) {
			if _, err := m.copyPaths(ctx, paths, withoutChildren); err != nil {
				return err
			}
		}
	}
	return nil
}

// copyPaths reads znodes into the copy, not necessarily at one moment.
func (m *Mirror) copyPaths(ctx context.Context, paths []string, depth readDepth) ([]result, error) {
	found, _, err := m.fetch(ctx, paths)
	if err != nil {
		return nil, err
	}
	_, err = m.store(ctx, found, depth)
	return found, err
}

// Freeze updates the copy to the state at some moment during the call. It returns the highest zxid that the copy may
// contain, and a warning if the copy is incomplete.
func (m *Mirror) Freeze(ctx context.Context) (zxid int64, warning string, _ error) {
	if err := m.await(ctx, zk.SyncOp("/")); err != nil {
		return 0, "", err
	}
	toRead := map[string]bool{}
	for round, began := 0, time.Now(); ; round++ {
		missed, err := m.refresh(ctx, toRead)
		if err != nil {
			return 0, "", err
		}

		exact := len(missed) == 0
		triedEnough := round >= exactRounds || time.Since(began) > exactTime
		acceptable := triedEnough && !slices.ContainsFunc(missed, m.belongsToBrokers)
		if exact || acceptable {
			return m.client.LastZxid(), m.warning(exact), nil
		}
	}
}

// refresh is one round of Freeze. It adds the changed paths to toRead, and reads all of toRead by one request, which is
// a snapshot of them. It returns the paths outside that snapshot that changed meanwhile, which make the copy
// inconsistent. They join toRead, so that the next round's snapshot covers them too.
func (m *Mirror) refresh(ctx context.Context, toRead map[string]bool) (missed []string, _ error) {
	changedBefore, err := m.takeChanged()
	if err != nil {
		return nil, err
	}
	maps.Copy(toRead, changedBefore)
	if len(toRead) == 0 {
		return nil, nil
	}

	found, inOneRequest, err := m.fetch(ctx, slices.Sorted(maps.Keys(toRead)))
	if err != nil {
		return nil, err
	}

	// This request only waits for the events of all writes that came before the read.
	if err := m.await(ctx, zk.ExistsOp(m.cfg.Chroot+zklayout.BrokersPath)); err != nil {
		return nil, err
	}
	changedDuring, err := m.takeChanged()
	if err != nil {
		return nil, err
	}

	if !inOneRequest { // several requests are no snapshot: every change counts as missed, and toRead starts over
		clear(toRead)
	}
	for p := range changedDuring {
		if inSnapshot := toRead[p]; !inSnapshot {
			toRead[p] = true
			missed = append(missed, p)
		}
	}
	// A znode that was deleted before store could read its ACL counts as missed too.
	vanished, err := m.store(ctx, found, withoutChildren)
	return append(missed, vanished...), err
}

// inChroot reports whether a znode is the brokers' chroot, or below it.
func (m *Mirror) inChroot(p string) bool { return strings.HasPrefix(p+"/", m.cfg.Chroot+"/") }

func (m *Mirror) belongsToBrokers(p string) bool {
	return m.inChroot(p) && zklayout.ParsePath(p[len(m.cfg.Chroot):]).Kind != zklayout.KindOther
}

// towardsChroot returns the child of a znode that leads to the chroot, or "" if the znode is no ancestor of that.
func (m *Mirror) towardsChroot(p string) string {
	rest, ok := strings.CutPrefix(m.cfg.Chroot, strings.TrimSuffix(p, "/")+"/")
	if !ok {
		return ""
	}
	name, _, _ := strings.Cut(rest, "/")
	return path.Join(p, name)
}

func (m *Mirror) warning(exact bool) string {
	var parts []string
	if unreadable := slices.Sorted(maps.Keys(m.unreadable)); len(unreadable) > 0 {
		who := "the brokers' login to the ensemble"
		if m.cfg.Public {
			who += ", or a client that no authorizer names as a super user,"
		}
		text := fmt.Sprintf("the backup lacks these znodes and their descendants outside the chroot, because %s may not read them or their ACLs:", who)
		for i, p := range unreadable {
			if len(text) > namedBytesMax {
				text += fmt.Sprintf(" and %d more", len(unreadable)-i)
				break
			}
			text += fmt.Sprintf(" %.1000q", p)
		}
		parts = append(parts, text)
	}
	if !exact {
		parts = append(parts, "the application's znodes changed too fast to be read at one moment, so a multi that was executed during the cut may be in the backup in part")
	}
	return strings.Join(parts, "; ")
}

// Each calls fn with the znodes, parents first, until fn fails.
func (m *Mirror) Each(fn func(*backupfile.Znode) error) error {
	for _, p := range slices.Sorted(maps.Keys(m.znodes)) {
		if m.znodes[path.Dir(p)] == nil {
			delete(m.znodes, p) // its parent was left out; its own descendants will follow
		} else if err := fn(m.znodes[p]); err != nil {
			return err
		}
	}
	return nil
}
