package zk

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/internal/base/quorumsync"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// Create creates a znode and returns its path. If mode is sequential, the result is path with the sequence number
// appended. Without acl, the znode gets WorldACL(PermAll). Nil data is stored as null, and is read back as nil.
//
// Errors: ErrNodeExists, ErrNoNode (the parent), ErrEphemeralParent, ErrInvalidACL, ErrNoAuth, ErrQuotaExceeded.
func (c *Client) Create(ctx context.Context, path string, data []byte, mode CreateMode, acl ...ACL) (string, error) {
	op := CreateOp(path, data, mode, acl...)
	op.withoutStat = true
	res, err := c.Do(ctx, op)
	return res.Path, err
}

// Get reads a znode's data. Errors: ErrNoNode, ErrNoAuth.
func (c *Client) Get(ctx context.Context, path string, opts ...ReadOption) ([]byte, Stat, error) {
	res, err := c.doOp(ctx, GetOp(path), opts)
	return res.Data, res.Stat, err
}

// Exists reads a znode's Stat. It returns ErrNoNode if the znode does not exist. A watch is set in that case too, and
// fires when the znode is created.
func (c *Client) Exists(ctx context.Context, path string, opts ...ReadOption) (Stat, error) {
	res, err := c.doOp(ctx, ExistsOp(path), opts)
	return res.Stat, err
}

// Children lists the names of a znode's children, sorted. Errors: ErrNoNode, ErrNoAuth.
func (c *Client) Children(ctx context.Context, path string, opts ...ReadOption) ([]string, Stat, error) {
	res, err := c.doOp(ctx, ChildrenOp(path), opts)
	return res.Children, res.Stat, err
}

// Set replaces a znode's data if the znode's version equals version. AnyVersion matches every version. Errors:
// ErrNoNode, ErrBadVersion, ErrNoAuth.
func (c *Client) Set(ctx context.Context, path string, data []byte, version int32) (Stat, error) {
	res, err := c.Do(ctx, SetOp(path, data, version))
	return res.Stat, err
}

// Delete deletes a znode if the znode's version equals version. AnyVersion matches every version. Errors: ErrNoNode,
// ErrBadVersion, ErrNotEmpty, ErrNoAuth (by the parent's ACL).
func (c *Client) Delete(ctx context.Context, path string, version int32) error {
	_, err := c.Do(ctx, DeleteOp(path, version))
	return err
}

// Sync waits until the client's server has every write that was committed before the call, so that a following read is
// not stale. path names the znode that the caller is going to read; it need not exist.
func (c *Client) Sync(ctx context.Context, path string) error {
	// A broker can demand through ctx that a quorum confirms the sync. Apache ZooKeeper's servers cannot do that.
	if !c.ownServers.Load() && quorumsync.Required(ctx) {
		return ErrUnimplemented
	}
	_, err := c.Do(ctx, SyncOp(path))
	return err
}

// Do executes one operation. Unlike Create, it also returns the Stat of a created znode.
func (c *Client) Do(ctx context.Context, op Op) (OpResult, error) {
	return c.doOp(ctx, op, nil)
}

// Go submits one operation and returns. Requests are executed in the order of submission, and none waits for the
// response to the previous one. done is called once with the outcome. It runs on the same goroutine as watch callbacks,
// in order with them, and the same rules apply (see Watch). Go itself waits only while OutstandingMax requests are
// outstanding.
//
// ctx bounds the operation; if it ends first, done gets its error. done may be nil.
func (c *Client) Go(ctx context.Context, op Op, done func(OpResult)) {
	callback := func(r *request) {
		if done != nil {
			done(r.result())
		}
	}
	r, err := c.newOpRequest(op)
	if err != nil {
		c.failAsync(&request{name: op.name(), path: op.path, callback: callback}, err)
		return
	}
	r.callback = callback
	c.goRequest(ctx, r)
}

// Multi executes create, set, delete and check operations atomically: all or none, with one zxid, and each sees the
// effects of those before it. If one fails, Multi returns its error, and the results say which one it was; see
// OpResult.
func (c *Client) Multi(ctx context.Context, ops ...Op) ([]OpResult, error) {
	return c.multi(ctx, jute.OpMulti, ops)
}

// GoMulti is the asynchronous form of Multi; see Go.
func (c *Client) GoMulti(ctx context.Context, done func([]OpResult, error), ops ...Op) {
	callback := func(r *request) {
		if done != nil {
			done(r.results, r.finalErr())
		}
	}
	r, err := c.newMultiRequest(jute.OpMulti, ops)
	if err != nil {
		c.failAsync(&request{name: "multi", callback: callback}, err)
		return
	}
	r.callback = callback
	c.goRequest(ctx, r)
}

// MultiRead executes get and children operations on one consistent state of the tree. Each has its own result; the
// error is nil if the request as a whole succeeded. It needs ZooKeeper 3.6 or later.
func (c *Client) MultiRead(ctx context.Context, ops ...Op) ([]OpResult, error) {
	return c.multi(ctx, jute.OpMultiRead, ops)
}

// ACL reads a znode's ACL. Without PermAdmin the digests are masked. Errors: ErrNoNode, ErrNoAuth.
func (c *Client) ACL(ctx context.Context, path string) ([]ACL, Stat, error) {
	r, err := c.newPathRequest("acl", jute.OpGetACL, path)
	if err != nil {
		return nil, Stat{}, err
	}
	err = c.do(ctx, r)
	return r.acl, r.res.Stat, err
}

// SetACL replaces a znode's ACL if its Stat.Aversion equals aversion. AnyVersion matches every version. Errors:
// ErrNoNode, ErrBadVersion, ErrNoAuth, ErrInvalidACL.
func (c *Client) SetACL(ctx context.Context, path string, aversion int32, acl ...ACL) (Stat, error) {
	r, err := c.newSetACLRequest(path, aversion, acl)
	if err != nil {
		return Stat{}, err
	}
	err = c.do(ctx, r)
	return r.res.Stat, err
}

// AddAuth sends a credential to the server, on this connection and all later ones. A server that rejects it closes the
// connection, which stops the client with ErrAuthFailed.
func (c *Client) AddAuth(ctx context.Context, auth Auth) error {
	r, err := c.newAuthRequest(auth)
	if err != nil {
		return err
	}
	return c.do(ctx, r)
}

// AddWatch sets a persistent watch: fn is called for every change until the watch is removed or the session ends. The
// znode need not exist. After a reconnect fn gets an EventResync. An event has no data, so the values of quick changes
// are merged, however fast the reader is. To see every value, use an uncompacted topic of package mq. See Watch for the
// order of callbacks and the rules for them. It needs ZooKeeper 3.6 or later.
func (c *Client) AddWatch(ctx context.Context, path string, mode AddWatchMode, fn func(Event)) error {
	if fn == nil {
		return badOp("add watch", path, "a nil callback")
	}
	r, err := c.newAddWatchRequest(path, mode, &watcher{fn})
	if err != nil {
		return err
	}
	return c.do(ctx, r)
}

// RemoveWatches removes this client's watches of a kind on a path; each gets an EventWatchRemoved. DataWatches are
// those of Get and Exists, ChildWatches those of Children, PersistentWatches and RecursiveWatches those of AddWatch,
// and AnyWatches covers them all. RemoveWatches returns ErrNoWatcher if there are none. It needs ZooKeeper 3.5 or
// later.
func (c *Client) RemoveWatches(ctx context.Context, path string, kind WatchKind) error {
	r, err := c.newWatchesRequest("remove watches", jute.OpRemoveWatches, path, kind)
	if err != nil {
		return err
	}
	return c.do(ctx, r)
}

// CheckWatches asks the server whether this client has watches of a kind on a path. It returns ErrNoWatcher if there
// are none. It needs ZooKeeper 3.5 or later.
func (c *Client) CheckWatches(ctx context.Context, path string, kind WatchKind) error {
	r, err := c.newWatchesRequest("check watches", jute.OpCheckWatches, path, kind)
	if err != nil {
		return err
	}
	return c.do(ctx, r)
}

// WhoAmI lists the identities under which the server knows this connection. It needs ZooKeeper 3.7 or later.
func (c *Client) WhoAmI(ctx context.Context) ([]ID, error) {
	r := c.newWhoAmIRequest()
	err := c.do(ctx, r)
	return r.ids, err
}

// Ephemerals returns the sorted paths of this session's ephemeral znodes that begin with prefix. The prefix is compared
// as a string, not by path components. Ephemerals needs ZooKeeper 3.6 or later.
func (c *Client) Ephemerals(ctx context.Context, prefix string) ([]string, error) {
	r, err := c.newEphemeralsRequest(prefix)
	if err != nil {
		return nil, err
	}
	err = c.do(ctx, r)
	return r.res.Children, err
}

// CountDescendants returns the number of znodes below path. It needs ZooKeeper 3.6 or later.
func (c *Client) CountDescendants(ctx context.Context, path string) (int, error) {
	r, err := c.newPathRequest("count descendants", jute.OpGetAllChildrenNumber, path)
	if err != nil {
		return 0, err
	}
	err = c.do(ctx, r)
	return r.count, err
}

// EnsurePath creates a persistent, empty znode at path and at every parent that is missing, as mkdir -p does. Without
// acl, the znodes get WorldACL(PermAll). It also creates the client's chroot.
func (c *Client) EnsurePath(ctx context.Context, path string, acl ...ACL) error {
	if err := c.checkPath("create", path); err != nil {
		return err
	}
	return c.ensure(ctx, serverPath(c.cfg.Chroot, path), path, acl)
}

// ensure is EnsurePath for full, a path that includes the chroot. path is the caller's, for errors. It tries the znode
// itself first: usually nothing else is missing, and the client may have permissions only there.
func (c *Client) ensure(ctx context.Context, full, path string, acl []ACL) error {
	if full == "/" {
		return nil // it is always there
	}
	err := c.createAt(ctx, full, path, acl)
	if errors.Is(err, ErrNoNode) {
		if err := c.ensure(ctx, ParentPath(full), path, acl); err != nil {
			return err
		}
		err = c.createAt(ctx, full, path, acl)
	}
	refused := errors.Is(err, ErrNoAuth) || errors.Is(err, ErrQuotaExceeded)
	if refused && c.existsAt(ctx, full, path) == nil {
		return nil // the server checks permissions and space before existence
	}
	return ignore(err, ErrNodeExists)
}

func ignore(err error, code Error) error {
	if errors.Is(err, code) {
		return nil
	}
	return err
}
