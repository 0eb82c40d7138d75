package recipes

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"sync"

	"github.com/vivarium-go/vivarium/zk"
)

// namedEphemerals creates ephemerals with names that the caller chooses. Such a name may still belong to another
// client, or to an earlier session of this program. So if a create finds the znode present, there are three cases:
//
//  1. Another session owns it: wait for its deletion.
//  2. This session has released it, and its deletion is under way: wait too.
//  3. This session has created it since, as by a request whose response was lost: "adopt" it.
type namedEphemerals struct {
	c   *zk.Client
	log *slog.Logger // nil: the client's

	mu      sync.Mutex
	paths   map[string]*createAttempts
	sweepAt int // the size of paths at which its obsolete entries are dropped
}

// createAttempts is the state of the attempts to create one path. The goroutine that has set busy owns the other
// fields.
type createAttempts struct {
	busy    bool            // an attempt is in progress; namedEphemerals.mu guards it
	cleaned <-chan struct{} // closed when the last attempt's leftover znode is gone
	grant   *Grant          // the caller's hold on the znode of the last successful attempt
}

// obsolete reports whether the attempts have left no znode that a later attempt could mistake for its own.
func (a *createAttempts) obsolete() bool {
	if a.busy {
		return false
	}
	select {
	case <-a.cleaned:
		return a.grant == nil || a.grant.znodeGone.Load()
	default:
		return false
	}
}

// create creates an ephemeral and returns its grant. It waits while another session owns the path. It returns ErrTaken
// if n itself holds the path or is creating it.
func (n *namedEphemerals) create(ctx context.Context, path string, data []byte, acl []zk.ACL) (*Grant, error) {
	attempts := n.begin(path)
	if attempts == nil {
		return nil, ErrTaken
	}
	defer n.end(attempts)
	select {
	case <-attempts.cleaned:
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	own := ownZnode{path: path, sharedPath: true}
	if attempts.grant != nil {
		// The last grant's znode, whose czxid is the token, may still exist after its release. It must not be adopted.
		own.createdAfter = attempts.grant.token
	}
	for {
		made, mayExist, err := n.createNode(ctx, own, data, acl)
		if err != nil {
			if mayExist {
				attempts.cleaned = removeIfOursLater(n.c, made)
			}
			return nil, err
		}
		g, err := newGrant(ctx, n.c, made)
		if errors.Is(err, errZnodeDeleted) {
			continue
		}
		if err != nil {
			attempts.cleaned = removeIfOursLater(n.c, made)
			return nil, err
		}
		attempts.grant = g
		return g, nil
	}
}

// begin starts an attempt at path. It returns nil if another attempt is in progress, or the path is held.
func (n *namedEphemerals) begin(path string) *createAttempts {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.paths) >= n.sweepAt {
		maps.DeleteFunc(n.paths, func(_ string, a *createAttempts) bool { return a.obsolete() })
		n.sweepAt = 2 * len(n.paths)
	}

	attempts := n.paths[path]
	switch {
	case attempts == nil:
		cleaned := make(chan struct{})
		close(cleaned)
		attempts = &createAttempts{cleaned: cleaned}
		if n.paths == nil {
			n.paths = make(map[string]*createAttempts)
		}
		n.paths[path] = attempts
	case attempts.busy || (attempts.grant != nil && attempts.grant.Err() == nil): // a grant without an error is still held
		return nil
	}
	attempts.busy = true
	return attempts
}

func (n *namedEphemerals) end(attempts *createAttempts) {
	n.mu.Lock()
	defer n.mu.Unlock()
	attempts.busy = false
}

// createNode creates the znode, or finds it after a lost response. mayExist reports that the znode may exist despite an
// error.
func (n *namedEphemerals) createNode(ctx context.Context, own ownZnode, data []byte, acl []zk.ACL) (made ownZnode, mayExist bool, err error) {
	for {
		res, err := n.c.Do(ctx, zk.CreateOp(own.path, data, zk.Ephemeral, acl...))
		switch {
		case err == nil:
			own.czxid = res.Stat.Czxid
			return own, false, nil
		case errors.Is(err, zk.ErrNoNode):
			if err := ensureNode(ctx, n.c, zk.ParentPath(own.path), nil, zk.Container, acl, ensurePath); err != nil {
				return own, mayExist, err
			}
		case errors.Is(err, zk.ErrConnectionLoss):
			mayExist = true
			if ctx.Err() != nil {
				return own, mayExist, err
			}
		case errors.Is(err, zk.ErrNodeExists):
			czxid, adopted, err := n.adoptOrWait(ctx, own, data)
			if err != nil {
				return own, mayExist, err
			}
			if adopted {
				own.czxid = czxid
				return own, false, nil
			}
		default:
			return own, mayExist, err
		}
	}
}

// adoptOrWait takes over an existing znode of this session. If the znode belongs to another session or has been
// released, it waits for the deletion. Unless it has adopted the znode or failed, the caller tries its create again.
func (n *namedEphemerals) adoptOrWait(ctx context.Context, own ownZnode, data []byte) (czxid int64, adopted bool, err error) {
	var armed watches
	defer armed.disarm(n.c)
	w := armed.forPath(own.path)
	_, stat, err := n.c.Get(ctx, own.path, w.option)
	switch {
	case errors.Is(err, zk.ErrNoNode):
		w.forget()
		return 0, false, nil
	case err != nil:
		return 0, false, err
	case stat.EphemeralOwner == 0:
		return 0, false, &zk.OpError{Op: "create", Path: own.path, Err: zk.ErrNodeExists} // a persistent znode does not go with a session
	case !own.matches(n.c, stat): // cases 1 and 2
		defer n.warnOfOwner(own.path, stat.EphemeralOwner)() // logs if the wait is long
		return 0, false, w.wait(ctx)
	}

	// Case 3. The znode may have been created with other data.
	_, err = n.c.Set(ctx, own.path, data, zk.AnyVersion)
	if errors.Is(err, zk.ErrNoNode) || lostResponse(ctx, err) {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	return stat.Czxid, true, nil
}
