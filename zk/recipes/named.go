package recipes

import (
	"context"
	"errors"
	"sync"

	"github.com/vivarium-go/vivarium/zk"
)

// named creates ephemerals with names that the caller chooses. Such a name may still belong to another client, or to
// an earlier session of this program.
type named struct {
	c    *zk.Client
	gone watches

	mu    sync.Mutex
	paths map[string]*createAttempts
}

// createAttempts is the state of the attempts to create one path. The goroutine that has set busy owns the other
// fields.
type createAttempts struct {
	busy    bool            // an attempt is in progress; named.mu guards it
	cleaned <-chan struct{} // closed when the last attempt's leftover znode is gone
	grant   *Grant          // of the last that succeeded
}

// create makes an ephemeral and holds it, waiting until nobody else has it. It is
// ErrTaken if it is held through n already.
func (n *named) create(ctx context.Context, path string, data []byte, acl []zk.ACL) (*Grant, error) {
	t := n.begin(path)
	if t == nil {
		return nil, ErrTaken
	}
	defer n.end(t)
	select {
	case <-t.cleaned:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	own := node{path: path, named: true}
	if t.grant != nil {
		own.after = t.grant.token
	}
	for {
		made, lost, err := n.createNode(ctx, own, data, acl)
		if err == nil {
			var g *Grant
			if g, err = newGrant(ctx, n.c, made); err == nil {
				t.grant = g
				return g, nil
			}
			lost = true
		}
		if errors.Is(err, errGone) {
			continue
		}
		if lost {
			t.cleaned = removeAgain(n.c, made)
		}
		return nil, err
	}
}

// begin starts an attempt at path. It returns nil if another attempt is in progress, or the path is held.
func (n *named) begin(path string) *createAttempts {
	n.mu.Lock()
	defer n.mu.Unlock()
	t := n.paths[path]
	switch {
	case t == nil:
		cleaned := make(chan struct{})
		close(cleaned)
		t = &createAttempts{cleaned: cleaned}
		if n.paths == nil {
			n.paths = make(map[string]*createAttempts)
		}
		n.paths[path] = t
	case t.busy || (t.grant != nil && t.grant.Err() == nil):
		return nil
	}
	t.busy = true
	return t
}

func (n *named) end(t *createAttempts) {
	n.mu.Lock()
	defer n.mu.Unlock()
	t.busy = false
}

// createNode creates the znode, or finds it after a lost response. lost reports that the znode may exist despite an
// error.
func (n *named) createNode(ctx context.Context, own node, data []byte, acl []zk.ACL) (made node, lost bool, err error) {
	for {
		res, err := n.c.Do(ctx, zk.CreateOp(own.path, data, zk.Ephemeral, acl...))
		switch {
		case err == nil:
			own.czxid = res.Stat.Czxid
			return own, false, nil
		case errors.Is(err, zk.ErrNoNode):
			err = ensureNode(ctx, n.c, zk.ParentPath(own.path), nil, zk.Container, acl, ensurePath)
		case errors.Is(err, zk.ErrConnectionLoss):
			lost = true
			if ctx.Err() == nil {
				continue
			}
		case errors.Is(err, zk.ErrNodeExists):
			var ours bool
			if own.czxid, ours, err = n.adopt(ctx, own, data); ours {
				return own, false, nil
			}
		}
		if err != nil {
			return own, lost, err
		}
	}
}

// adopt takes over an existing znode of this session. If the znode belongs to another session or has been released,
// adopt waits for its deletion.
func (n *named) adopt(ctx context.Context, own node, data []byte) (czxid int64, ours bool, err error) {
	w := n.gone.on(own.path)
	_, stat, err := n.c.Get(ctx, own.path, w.option)
	switch {
	case errors.Is(err, zk.ErrNoNode):
		w.drop()
		return 0, false, nil
	case err != nil:
		return 0, false, err
	case stat.EphemeralOwner == 0:
		return 0, false, &zk.OpError{Op: "create", Path: own.path, Err: zk.ErrNodeExists} // it would wait for ever
	case !own.is(n.c, stat):
		return 0, false, w.wait(ctx, nil)
	}
	_, err = n.c.Set(ctx, own.path, data, zk.AnyVersion)
	if errors.Is(err, zk.ErrNoNode) || lostResponse(ctx, err) {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	return stat.Czxid, true, nil
}
