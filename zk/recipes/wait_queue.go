package recipes

import (
	"cmp"
	"context"
	crand "crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/zk"
)

// waitQueue is a znode whose children stand in line by their sequence numbers. It is
// what locks, semaphores, elections and queues are made of.
//
// A child's name is a tag of its own, a kind and the sequence number:
//
//	_c_6ba7b810-9dad-41d1-80b4-00c04fd430c8-lock-0000000017
//
// The tag is made for one create only. When the response to that create is lost,
// it tells whether the child is there (Curator's protected create).
type waitQueue struct {
	c            *zk.Client
	path         string
	ensureParent ensureFunc // makes the znode above path

	deletionWatches watches // of the znodes that are waited for
}

func newWaitQueue(c *zk.Client, path string) *waitQueue {
	return &waitQueue{c: c, path: path, ensureParent: ensurePath}
}

// ensure makes the queue's znode, a container.
func (l *waitQueue) ensure(ctx context.Context, acl []zk.ACL) error {
	return ensureNode(ctx, l.c, l.path, nil, zk.Container, acl, l.ensureParent)
}

const tagPrefix = "_c_"

// newTag gives a tag that nobody else has: a random UUID.
func newTag() string {
	var b [16]byte
	crand.Read(b[:])
	b[6] = b[6]&0x0f | 0x40
	b[8] = b[8]&0x3f | 0x80
	return fmt.Sprintf("%s%x-%x-%x-%x-%x-", tagPrefix, b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

// entry is a child of a wait queue.
type entry struct {
	name string
	kind string
	seq  int32
}

// parseEntry parses the kind and the sequence number in a child's name. It returns false for a name with none of the
// kinds.
func parseEntry(name string, kinds ...string) (entry, bool) {
	for _, kind := range kinds {
		i := strings.LastIndex(name, kind)
		if i < 0 {
			continue
		}
		// Ten digits, or a sign: the number wraps after 2^31-1.
		digits := name[i+len(kind):]
		seq, err := strconv.ParseInt(digits, 10, 32)
		if err != nil || len(digits) < 10 || digits[0] == '+' {
			continue
		}
		return entry{name, kind, int32(seq)}, true
	}
	return entry{}, false
}

// compareSeq orders sequence numbers by their signed difference, because they wrap around.
func compareSeq(a, b int32) int { return cmp.Compare(a-b, 0) }

func compareEntries(a, b entry) int {
	if c := compareSeq(a.seq, b.seq); c != 0 {
		return c
	}
	return strings.Compare(a.name, b.name)
}

// entries lists the queue in order. A missing znode is an empty queue.
func (l *waitQueue) entries(ctx context.Context, kinds ...string) ([]entry, error) {
	names, _, err := l.c.Children(ctx, l.path)
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		return nil, err
	}
	return sortEntries(names, kinds...), nil
}

func sortEntries(names []string, kinds ...string) []entry {
	var es []entry
	for _, name := range names {
		if e, ok := parseEntry(name, kinds...); ok {
			es = append(es, e)
		}
	}
	slices.SortFunc(es, compareEntries)
	return es
}

// enter creates an entry at the end of the queue. After a lost response it looks for the entry by its tag. After an
// error, any leftover entry is deleted in the background.
func (l *waitQueue) enter(ctx context.Context, kind string, data []byte, mode zk.CreateMode, acl []zk.ACL) (ownZnode, error) {
	tag := newTag()
	lost := false
	for {
		res, err := l.c.Do(ctx, zk.CreateOp(zk.JoinPath(l.path, tag+kind), data, mode, acl...))
		if errors.Is(err, zk.ErrConnectionLoss) {
			lost = true
			var n ownZnode
			if n, err = l.findByTag(ctx, tag, mode.Ephemeral()); err == nil {
				l.removeTaggedLater(tag, zk.BaseName(n.path))
				return n, nil
			}
			if errors.Is(err, zk.ErrNoNode) { // it was not executed
				continue
			}
		}
		switch {
		case err == nil:
			if lost {
				l.removeTaggedLater(tag, zk.BaseName(res.Path))
			}
			return ownZnode{path: res.Path, czxid: res.Stat.Czxid}, nil
		case errors.Is(err, zk.ErrNoNode):
			if err = l.ensure(ctx, acl); err == nil {
				continue
			}
		}
		if lost {
			l.removeTaggedLater(tag, "")
		}
		return ownZnode{}, err
	}
}

// findByTag returns the entry with the tag, or ErrNoNode. It syncs first, so that the server has applied the create
// whose response was lost. It checks the owner, because an entry of an earlier session is about to be deleted
// (CURATOR-498, -604).
func (l *waitQueue) findByTag(ctx context.Context, tag string, ephemeral bool) (ownZnode, error) {
	if err := l.c.Sync(ctx, l.path); err != nil {
		return ownZnode{}, err
	}
	names, _, err := l.c.Children(ctx, l.path)
	if err != nil {
		return ownZnode{}, err
	}

	for _, name := range names {
		if !strings.HasPrefix(name, tag) {
			continue
		}
		path := zk.JoinPath(l.path, name)
		stat, err := l.c.Exists(ctx, path)
		switch {
		case err != nil && !errors.Is(err, zk.ErrNoNode):
			return ownZnode{}, err
		case err == nil && (!ephemeral || stat.EphemeralOwner == l.c.SessionID()):
			return ownZnode{path: path, czxid: stat.Czxid}, nil
		}
	}
	return ownZnode{}, &zk.OpError{Op: "find", Path: l.path, Err: zk.ErrNoNode}
}

// removeTaggedLater deletes, in the background, every entry with the tag except the one named keep. It keeps checking
// for one session timeout, because a server that was cut off may pass a create on late.
func (l *waitQueue) removeTaggedLater(tag, keep string) {
	retryInBackground(l.c, l.c.SessionTimeout(), func(ctx context.Context) error { return l.removeTagged(ctx, tag, keep) })
}

func (l *waitQueue) removeTagged(ctx context.Context, tag, keep string) error {
	if err := l.c.Sync(ctx, l.path); err != nil {
		return err
	}
	names, _, err := l.c.Children(ctx, l.path)
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		return err
	}

	for _, name := range names {
		if !strings.HasPrefix(name, tag) || name == keep {
			continue
		}
		if err := deleteIfExists(ctx, l.c, zk.JoinPath(l.path, name)); err != nil {
			return err
		}
	}
	return nil
}

// acquire joins the queue, waits until no earlier entry blocks the new one, and returns its grant.
func (l *waitQueue) acquire(ctx context.Context, q acquireRequest) (*Grant, error) {
	if q.isLock {
		defer warnOfHolder(l.c, l.path)()
	}

	for {
		n, err := l.enter(ctx, q.kind, q.data, zk.EphemeralSequential, q.acl)
		if err != nil {
			return nil, err
		}
		g, err := l.await(ctx, n, q)
		if errors.Is(err, errZnodeDeleted) {
			continue // somebody deleted our entry: stand in line again
		}
		if err != nil {
			l.leave(ctx, n)
			return nil, err
		}
		return g, nil
	}
}

// acquireRequest describes an entry, and the rules by which it waits.
type acquireRequest struct {
	kind    string
	kinds   []string                // the kinds of entries that count, including this entry's
	blocks  func(before entry) bool // nil: every earlier entry blocks
	exempts func(data []byte) bool  // exempts an earlier entry by its data; may be nil
	isLock  bool                    // a long wait is logged
	noWait  bool                    // ErrTaken instead of waiting
	data    []byte
	acl     []zk.ACL
}

// await waits until no earlier entry blocks n. It watches only the nearest blocker, so that a release does not wake
// all waiters.
func (l *waitQueue) await(ctx context.Context, n ownZnode, q acquireRequest) (*Grant, error) {
	var passed []string
	for {
		es, err := l.entries(ctx, q.kinds...)
		if err != nil {
			return nil, err
		}
		own := slices.IndexFunc(es, func(e entry) bool { return e.name == zk.BaseName(n.path) })
		if own < 0 {
			return nil, errZnodeDeleted
		}
		blocker := own - 1
		skips := func(i int) bool { return (q.blocks != nil && !q.blocks(es[i])) || slices.Contains(passed, es[i].name) }
		for blocker >= 0 && skips(blocker) {
			blocker--
		}
		if blocker < 0 {
			return newGrant(ctx, l.c, n)
		}
		path := zk.JoinPath(l.path, es[blocker].name)
		var ok bool
		if q.noWait {
			ok, err = l.tryPass(ctx, path, q.exempts)
		} else {
			ok, err = l.waitForBlocker(ctx, path, q.exempts)
		}
		if err != nil {
			return nil, err
		}
		if ok {
			passed = append(passed, es[blocker].name)
		}
	}
}

// tryPass is like waitForBlocker, but returns ErrTaken instead of blocking.
func (l *waitQueue) tryPass(ctx context.Context, path string, passes func(data []byte) bool) (passed bool, err error) {
	data, _, err := l.c.Get(ctx, path)
	switch {
	case errors.Is(err, zk.ErrNoNode):
		return false, nil
	case err != nil:
		return false, err
	case passes != nil && passes(data):
		return true, nil
	}
	return false, ErrTaken
}

// leave deletes our entry, whether or not ctx has ended.
func (l *waitQueue) leave(ctx context.Context, n ownZnode) {
	if ctx.Err() != nil {
		removeLater(l.c, n)
		return
	}
	_ = remove(ctx, l.c, n) // after a failure, remove keeps trying until the session ends
}

// waitForBlocker blocks until a znode may have been deleted; the caller must check again. If passes accepts the znode's
// data, it returns true at once. It watches with Get, because Exists would leave a watch on a znode that is already
// gone.
func (l *waitQueue) waitForBlocker(ctx context.Context, path string, passes func(data []byte) bool) (passed bool, err error) {
	w := l.deletionWatches.forPath(path)
	data, _, err := l.c.Get(ctx, path, w.option)
	switch {
	case errors.Is(err, zk.ErrNoNode):
		w.forget()
		return false, nil
	case err != nil:
		return false, err
	case passes != nil && passes(data):
		return true, nil
	}
	return false, w.wait(ctx, nil)
}
