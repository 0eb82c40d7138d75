package zkmirror

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/zk"
)

// This file reads znodes into a Mirror's copy of the tree:
//
//  1. fetch reads their data, by one request if that fits, so that all are of the same moment.
//  2. complete adds each znode's ACL, and its children during the first walk.
//  3. store puts the results into the copy. An unreadable znode is an error only within the brokers' chroot.

const (
	// requestPaths and requestBytes bound the paths of one request.
	requestPaths, requestBytes = 1000, 512 << 10
	// readsAtOnce bounds the requests for ACLs and children that are under way.
	readsAtOnce = 64
	// znodeOverhead is about what a znode takes in the copy, beside its path and its data.
	znodeOverhead = 256
	// configPath has the members of the ensemble, which no backup holds.
	configPath = "/zookeeper/config"
)

// errVanished is the result of a znode that was deleted between two of its reads.
var errVanished = errors.New("it has been deleted meanwhile")

// result is what has been read of a znode.
type result struct {
	zk.OpResult
	acl      []backupfile.ACL
	children []string // paths
}

// readDepth says whether a read of znodes also lists their children.
type readDepth int

const (
	withoutChildren readDepth = iota
	withChildren
)

// fetch reads the data of znodes, and reports whether one request has sufficed.
func (m *Mirror) fetch(ctx context.Context, paths []string) (found []result, inOneRequest bool, err error) {
	found, err = m.multiRead(ctx, paths)
	responseTooLarge := errors.Is(err, zk.ErrBadArguments) // the server bounds the response to a multi
	tooLarge := responseTooLarge || errors.Is(err, zk.ErrTooLarge)
	if tooLarge && len(paths) > 1 {
		first, _, err := m.fetch(ctx, paths[:len(paths)/2])
		if err != nil {
			return nil, false, err
		}
		second, _, err := m.fetch(ctx, paths[len(paths)/2:])
		return append(first, second...), false, err
	}
	if responseTooLarge { // a single large znode needs a plain read
		r := zk.OpResult{Path: paths[0]}
		r.Data, r.Stat, r.Err = m.client.Get(ctx, r.Path)
		return []result{{OpResult: r}}, true, nil
	}
	return found, true, err
}

// multiRead reads the data of znodes by one request. It returns zk.ErrTooLarge if the paths do not fit into one.
func (m *Mirror) multiRead(ctx context.Context, paths []string) (found []result, _ error) {
	ops := make([]zk.Op, len(paths))
	size := 0
	for i, p := range paths {
		ops[i] = zk.GetOp(p)
		size += len(p)
	}
	if len(paths) > requestPaths || size > requestBytes {
		return nil, zk.ErrTooLarge
	}

	results, err := m.client.MultiRead(ctx, ops...)
	for i, r := range results {
		r.Path = paths[i]
		found = append(found, result{OpResult: r})
	}
	return found, err
}

// store completes the results and puts them into the copy. It returns the znodes that were deleted before their ACLs
// were read.
func (m *Mirror) store(ctx context.Context, found []result, depth readDepth) (vanished []string, _ error) {
	var reads errgroup.Group
	reads.SetLimit(readsAtOnce)
	for i := range found {
		reads.Go(func() error {
			found[i].Err = m.complete(ctx, &found[i], depth)
			return nil
		})
	}
	_ = reads.Wait() // the errors are in the results

	for i := range found {
		r := &found[i]
		m.remove(r.Path)
		delete(m.unreadable, r.Path)
		switch {
		case r.Err == nil:
			m.add(r.znode())
		case errors.Is(r.Err, errVanished):
			vanished = append(vanished, r.Path)
		case errors.Is(r.Err, zk.ErrNoAuth) && !m.inChroot(r.Path):
			m.skipUnreadable(r)
		case !errors.Is(r.Err, zk.ErrNoNode):
			return nil, fmt.Errorf("%.1000q: %w", r.Path, r.Err)
		}
		if m.bytes > m.cfg.BytesMax {
			return nil, fmt.Errorf("%w: their copy takes more than %d bytes", ErrTooLarge, m.cfg.BytesMax)
		}
	}
	return vanished, nil
}

// skipUnreadable leaves a znode and its descendants out of the copy. The chroot needs its ancestors, however. So an
// ancestor gets a placeholder, and the walk goes on towards the chroot.
func (m *Mirror) skipUnreadable(r *result) {
	m.unreadable[r.Path] = true
	r.children = nil
	if next := m.towardsChroot(r.Path); next != "" {
		m.add(&backupfile.Znode{Path: r.Path, ACL: []backupfile.ACL{{Perms: int32(zk.PermRead), Scheme: "world", ID: "anyone"}}})
		r.children = []string{next}
	}
}

// add adds a znode that the copy does not have.
func (m *Mirror) add(z *backupfile.Znode) {
	m.bytes += int64(len(z.Path) + len(z.Data) + znodeOverhead)
	m.znodes[z.Path] = z
}

func (m *Mirror) remove(p string) {
	if old := m.znodes[p]; old != nil {
		m.bytes -= int64(len(p) + len(old.Data) + znodeOverhead)
		delete(m.znodes, p)
	}
}

// complete reads a znode's ACL, unless the copy has it, and its children if depth asks for them. It returns
// zk.ErrNoNode for znodes that backups omit: ephemerals and the configuration.
func (m *Mirror) complete(ctx context.Context, r *result, depth readDepth) error {
	if m.isEphemeralOrGone(ctx, r) || r.Path == configPath {
		return zk.ErrNoNode
	}
	if r.Err != nil {
		return r.Err
	}

	old := m.znodes[r.Path]
	sameACL := old != nil && old.Czxid == r.Stat.Czxid && old.Aversion == r.Stat.Aversion
	if sameACL && !m.unreadable[r.Path] { // an unreadable znode has only a placeholder's ACL
		r.acl = old.ACL
	} else if err := m.readACL(ctx, r); err != nil {
		return err
	}

	if depth == withoutChildren || r.Stat.NumChildren == 0 {
		return nil
	}
	names, _, err := m.client.Children(ctx, r.Path)
	for _, name := range names {
		r.children = append(r.children, path.Join(r.Path, name))
	}
	return err
}

// isEphemeralOrGone reports whether a fetched znode is ephemeral, or was unreadable and has been deleted since.
func (m *Mirror) isEphemeralOrGone(ctx context.Context, r *result) bool {
	if !errors.Is(r.Err, zk.ErrNoAuth) {
		return r.Err == nil && ephemeral(&r.Stat)
	}
	st, err := m.client.Exists(ctx, r.Path) // the refused read has brought no Stat
	return errors.Is(err, zk.ErrNoNode) || (err == nil && ephemeral(&st))
}

func (m *Mirror) readACL(ctx context.Context, r *result) error {
	list, st, err := m.client.ACL(ctx, r.Path)
	if errors.Is(err, zk.ErrNoNode) || (err == nil && st.Czxid != r.Stat.Czxid) {
		return errVanished
	}
	if err != nil {
		return err
	}

	for _, a := range list {
		// The server masks the hash for clients that may not change the ACL.
		if a.ID.Scheme == "digest" && strings.HasSuffix(a.ID.ID, ":x") {
			return fmt.Errorf("its ACL: %w", zk.ErrNoAuth)
		}
		r.acl = append(r.acl, backupfile.ACL{Perms: int32(a.Perms), Scheme: a.ID.Scheme, ID: a.ID.ID})
	}
	mustBePublic := m.cfg.Public && !m.inChroot(r.Path)
	if mustBePublic && !ReadableByAll(r.acl) {
		return zk.ErrNoAuth
	}
	return nil
}

// ReadableByAll reports whether everybody may read a znode with this ACL. An empty one is open.
func ReadableByAll(acl []backupfile.ACL) bool {
	return len(acl) == 0 || slices.ContainsFunc(acl, func(a backupfile.ACL) bool { return a.Scheme == "world" && zk.Perm(a.Perms)&zk.PermRead != 0 })
}

// kindOf reports whether a znode is a container, and returns its time to live or 0. For a client with ShowKinds, the
// server encodes both in the Stat's EphemeralOwner.
func kindOf(st *zk.Stat) (container bool, ttl int64) {
	const ttlBits, ttlMarker = 40, 0xff0000 // the marker fills the bits above the time to live
	if uint64(st.EphemeralOwner)>>ttlBits == ttlMarker {
		ttl = st.EphemeralOwner & (1<<ttlBits - 1)
	}
	return st.EphemeralOwner == math.MinInt64, ttl
}

func ephemeral(st *zk.Stat) bool {
	container, ttl := kindOf(st)
	return st.EphemeralOwner != 0 && !container && ttl == 0
}

func (r *result) znode() *backupfile.Znode {
	st := &r.Stat
	z := &backupfile.Znode{
		Path: r.Path, Data: r.Data, ACL: r.acl, Czxid: st.Czxid, Mzxid: st.Mzxid, Pzxid: st.Pzxid, Ctime: st.Ctime, Mtime: st.Mtime,
		Version: st.Version, Aversion: st.Aversion,
		// Cversion is creations plus deletions, and NumChildren is creations minus deletions.
		Creates: int32((int64(st.Cversion) + int64(st.NumChildren)) / 2),
	}
	if z.Creates < 0 { // Cversion has wrapped around
		z.Creates -= math.MinInt32
	}
	z.Container, z.TTL = kindOf(st)
	return z
}
