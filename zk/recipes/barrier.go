package recipes

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk"
)

// The waits in this file share a pattern. watches.forPath returns a one-shot watch, its option arms it in a read, and
// wait blocks until it fires. A Get of a missing znode arms nothing, so the caller then calls forget.

// Barrier blocks its waiters until it is lowered. It is a persistent znode, so it outlasts the session that raised
// it.
//
// Only one program at a time should raise and lower it. A call is repeated after a lost response, which can undo
// another program's change.
type Barrier struct {
	// ACL is the ACL of the znodes that the recipe creates. Empty: zk.WorldACL(zk.PermAll).
	ACL []zk.ACL

	c    *zk.Client
	path string
}

// NewBarrier returns a Barrier at path.
func NewBarrier(c *zk.Client, path string) *Barrier { return &Barrier{c: c, path: path} }

// Raise raises the barrier. It does nothing if the barrier is already up.
func (b *Barrier) Raise(ctx context.Context) error {
	return wrapError("raise", b.path, ensurePath(ctx, b.c, b.path, b.ACL))
}

// Lower lets all waiters pass. It does nothing if the barrier is already down.
func (b *Barrier) Lower(ctx context.Context) error {
	for {
		err := b.c.Delete(ctx, b.path, zk.AnyVersion)
		switch {
		case errors.Is(err, zk.ErrNoNode):
			return nil
		case !lostResponse(ctx, err):
			return wrapError("lower", b.path, err)
		}
	}
}

// Wait waits until the barrier is down. It may miss a barrier that is lowered and quickly raised again.
func (b *Barrier) Wait(ctx context.Context) error {
	var armed watches
	defer armed.disarm(b.c)
	for {
		w := armed.forPath(b.path)
		_, _, err := b.c.Get(ctx, b.path, w.option)
		switch {
		case errors.Is(err, zk.ErrNoNode):
			w.forget()
			return nil
		case err != nil:
			return wrapError("wait at", b.path, err)
		}
		if err := w.wait(ctx); err != nil {
			return wrapError("wait at", b.path, err)
		}
	}
}

// DoubleBarrier lets a number of parties begin together and end together, again and again.
//
// The barrier's znode has a child for each party. Its data says whether the barrier is open, and its version identifies
// the round: one use of the barrier, from entering to leaving. The transaction that opens the barrier checks that every
// counted party still exists. The transaction by which a party enters checks that the barrier is still closed, so a
// party of the next round waits until this round's parties have left.
type DoubleBarrier struct {
	// ACL is the ACL of the znodes that the recipe creates. Empty: zk.WorldACL(zk.PermAll).
	ACL []zk.ACL
	// Data is stored in a party's znode, to identify the party.
	Data []byte

	c       *zk.Client
	path    string
	parties int
}

const (
	kindParty   = "party"
	barrierOpen = "open"
)

// NewDoubleBarrier returns a DoubleBarrier at path, which opens when the given number of parties has entered. All
// parties must use the same number.
func NewDoubleBarrier(c *zk.Client, path string, parties int) *DoubleBarrier {
	return &DoubleBarrier{c: c, path: path, parties: parties}
}

// Party is a participant that has entered a DoubleBarrier. Its Grant reports the loss of its session. The other
// parties do not wait for a party that is lost or released.
type Party struct {
	*Grant
	b     *DoubleBarrier
	round int32 // the barrier's version while it is open
}

// Enter waits until all parties have entered. After an error the caller has not entered.
func (b *DoubleBarrier) Enter(ctx context.Context) (*Party, error) {
	for {
		path, err := b.join(ctx)
		if err != nil {
			return nil, wrapError("enter", b.path, err)
		}
		party, err := b.awaitParties(ctx, path)
		if errors.Is(err, errZnodeDeleted) { // somebody else has deleted this party's znode, so join again
			continue
		}
		if err != nil {
			removeLater(b.c, ownZnode{path: path})
			return nil, wrapError("enter", b.path, err)
		}
		return party, nil
	}
}

// awaitParties watches this party's znode at path, and waits for the other parties.
func (b *DoubleBarrier) awaitParties(ctx context.Context, path string) (*Party, error) {
	g, err := newGrant(ctx, b.c, ownZnode{path: path})
	if err != nil {
		return nil, err
	}
	round, err := b.waitOpen(ctx, g)
	if err != nil {
		g.end(ErrReleased)
		return nil, err
	}
	return &Party{g, b, round}, nil
}

// join creates this party's znode, while the barrier is not open.
func (b *DoubleBarrier) join(ctx context.Context) (path string, err error) {
	path = zk.JoinPath(b.path, newTag()+kindParty)
	mayExist := false // the response to a create was lost
	defer func() {
		if err != nil && mayExist {
			removeLater(b.c, ownZnode{path: path})
		}
	}()

	for {
		version, err := b.closedVersion(ctx)
		if err != nil {
			return path, err
		}
		_, err = b.c.Multi(ctx, zk.CheckOp(b.path, version), zk.CreateOp(path, b.Data, zk.Ephemeral, b.ACL...))
		mayExist = mayExist || errors.Is(err, zk.ErrConnectionLoss)
		switch {
		case err == nil || errors.Is(err, zk.ErrNodeExists): // the name is random, so an earlier attempt created it
			return path, nil
		case errors.Is(err, zk.ErrBadVersion) || errors.Is(err, zk.ErrNoNode):
			continue // the barrier has changed since the read
		case lostResponse(ctx, err):
			if err := b.c.Sync(ctx, b.path); err != nil {
				return path, err
			}
			// The create may have succeeded, and the barrier may have opened since, so look for this party's znode.
			if _, err := b.c.Exists(ctx, path); !errors.Is(err, zk.ErrNoNode) {
				return path, err
			}
		default:
			return path, err
		}
	}
}

// closedVersion waits until the barrier is closed, and returns its version. It creates a missing barrier.
func (b *DoubleBarrier) closedVersion(ctx context.Context) (int32, error) {
	var armed watches
	defer armed.disarm(b.c)
	for {
		state := armed.forPath(b.path)
		data, stat, err := b.c.Get(ctx, b.path, state.option)
		switch {
		case errors.Is(err, zk.ErrNoNode):
			state.forget()
			err = ensurePath(ctx, b.c, b.path, b.ACL)
		case err != nil:
			return 0, err
		case string(data) == barrierOpen:
			err = b.waitClosed(ctx, state, stat.Version)
		default:
			return stat.Version, nil
		}
		if err != nil {
			return 0, err
		}
	}
}

// waitClosed waits until the last party to leave has closed the barrier. If all parties have gone without doing so,
// because their sessions ended, waitClosed closes the barrier itself.
func (b *DoubleBarrier) waitClosed(ctx context.Context, state *oneShotWatch, version int32) error {
	var armed watches
	defer armed.disarm(b.c)
	members := armed.forPath(b.path)
	names, err := members.children(ctx, b.c)
	if err != nil {
		return err
	}
	if len(parties(names)) == 0 {
		return b.close(ctx, version)
	}
	return state.waitOr(ctx, members.fired)
}

// close closes an open barrier that all parties have left, so that the next round can enter.
func (b *DoubleBarrier) close(ctx context.Context, version int32) error {
	_, err := b.c.Set(ctx, b.path, nil, version)
	if errors.Is(err, zk.ErrBadVersion) || lostResponse(ctx, err) {
		return nil // another party has closed it, or the caller checks again
	}
	return err
}

// parties picks the parties out of the names of a barrier's children, and keeps their order.
func parties(names []string) []string {
	return slices.DeleteFunc(names, func(name string) bool {
		return !strings.HasPrefix(name, tagPrefix) || !strings.HasSuffix(name, kindParty)
	})
}

// waitOpen waits until the barrier is open, and returns the round. The last party to arrive finds the count complete
// and opens the barrier; the others watch the barrier's data.
func (b *DoubleBarrier) waitOpen(ctx context.Context, g *Grant) (round int32, err error) {
	var armed watches
	defer armed.disarm(b.c)
	for {
		if err := g.Err(); err != nil {
			return 0, err
		}
		state := armed.forPath(b.path)
		data, stat, err := b.c.Get(ctx, b.path, state.option)
		if err != nil {
			return 0, err
		}
		if string(data) == barrierOpen {
			return stat.Version, nil
		}
		names, _, err := b.c.Children(ctx, b.path)
		if err != nil {
			return 0, err
		}
		names = parties(names)
		if len(names) < b.parties {
			if err := state.waitOr(ctx, g.ended()); err != nil {
				return 0, err
			}
			continue
		}
		ops := []zk.Op{zk.SetOp(b.path, []byte(barrierOpen), stat.Version)}
		for _, name := range names {
			ops = append(ops, zk.CheckOp(zk.JoinPath(b.path, name), zk.AnyVersion))
		}
		_, err = b.c.Multi(ctx, ops...)
		// If another party has opened the barrier or left it, look again.
		raced := errors.Is(err, zk.ErrBadVersion) || errors.Is(err, zk.ErrNoNode)
		if err != nil && !raced && !lostResponse(ctx, err) {
			return 0, err
		}
	}
}

// Leave waits until all parties have left or lost their sessions. The party with the lowest name leaves last. It
// watches the party with the highest name, and all others watch it.
func (p *Party) Leave(ctx context.Context) error {
	err := p.leave(ctx)
	wasHeld := p.end(ErrReleased)
	if wasHeld || err != nil { // this party's znode may still exist
		removeLater(p.b.c, ownZnode{path: p.path}) // in the background
	}
	return wrapError("leave", p.b.path, err)
}

func (p *Party) leave(ctx context.Context) error {
	b := p.b
	own := zk.BaseName(p.path)
	for {
		names, stat, err := b.c.Children(ctx, b.path) // in one read, or the names may be of the next round
		if err != nil {
			return err
		}
		if stat.Version != p.round {
			return nil // the round is over
		}
		names = parties(names)
		switch i := slices.Index(names, own); {
		case len(names) == 0:
			err = b.close(ctx, p.round)
		case i < 0: // this party has left, and waits for the one that leaves last
			err = b.waitGone(ctx, names[0])
		case len(names) == 1: // this party is the last
			err = p.leaveAndClose(ctx)
		case i == 0: // this party has the lowest name, and stays until the others have left
			err = b.waitGone(ctx, names[len(names)-1])
		default: // a party with a lower name stays, so this one leaves now
			p.end(ErrReleased)
			if err = remove(ctx, b.c, ownZnode{path: p.path}); errors.Is(err, errZnodeDeleted) {
				err = nil // the next iteration finds this party's znode gone
			}
		}
		if err != nil {
			return err
		}
	}
}

// leaveAndClose deletes this party's znode and closes the barrier, in one transaction.
func (p *Party) leaveAndClose(ctx context.Context) error {
	p.end(ErrReleased)
	_, err := p.b.c.Multi(ctx, zk.DeleteOp(p.path, zk.AnyVersion), zk.SetOp(p.b.path, nil, p.round))
	if errors.Is(err, zk.ErrNoNode) || errors.Is(err, zk.ErrBadVersion) || lostResponse(ctx, err) {
		return nil // the caller checks again
	}
	return err
}

// waitGone waits for the end of a party.
func (b *DoubleBarrier) waitGone(ctx context.Context, name string) error {
	var armed watches
	defer armed.disarm(b.c)
	path := zk.JoinPath(b.path, name)
	w := armed.forPath(path)
	_, _, err := b.c.Get(ctx, path, w.option)
	switch {
	case errors.Is(err, zk.ErrNoNode):
		w.forget()
		return nil
	case err != nil:
		return err
	}
	return w.wait(ctx)
}
