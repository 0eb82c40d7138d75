package broker

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq/internal/cut"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/zksession"
	"github.com/vivarium-go/vivarium/zk"
)

// snapshot pins the znodes of the server in this process, as of after a sync. Without such a server it begins to walk
// the znodes as a client.
func (b *backup) snapshot(dst []byte) ([]byte, error) {
	session := b.view.Session()
	if session == nil {
		return nil, errors.New("it has no session with the ensemble")
	}
	ctx, cancel := context.WithTimeout(b.ctx, cut.Lease)
	defer cancel()
	if err := session.ZK.Sync(ctx, "/"); err != nil {
		return nil, err
	}
	synced, write, chroot := session.ZK.LastZxid(), b.cfg.BackUpZnodes, strings.TrimSuffix(b.cfg.Zookeeper.Chroot, "/")
	if write == nil {
		write, chroot = func(ctx context.Context, w io.Writer) error { return b.walkZnodes(ctx, w, synced) }, ""
	}
	r, w := io.Pipe()
	context.AfterFunc(b.ctx, func() { _ = r.Close() })
	b.wg.Go(func() { w.CloseWithError(write(b.ctx, w)) })
	znodes := backupfile.NewReader(r)
	if _, _, err := znodes.Next(nil); err != nil {
		return nil, err
	}
	h := znodes.Header
	if h.Zxid < synced {
		return nil, errors.New("its ZooKeeper server lags behind")
	}
	b.znodes, h.Chroot, h.Brokers = znodes, chroot, countBrokers(b.view.Image())
	return appendJSON(dst, h)
}

// countBrokers counts the brokers that run or have replicas.
func countBrokers(img *meta.Image) int {
	ids := img.BrokerIDs()
	for _, t := range img.Topics {
		for i := range t.Partitions {
			for _, id := range t.Partitions[i].Replicas {
				if !slices.Contains(ids, id) {
					ids = append(ids, id)
				}
			}
		}
	}
	return len(ids)
}

// readZnodes appends the next znodes. A client that is not known to be a super user gets none that ZooKeeper would
// keep from it.
func (b *backup) readZnodes(dst []byte) ([]byte, error) {
	if b.znodes == nil {
		return nil, errors.New("it has no snapshot of the znodes")
	}
	_, payload, err := b.znodes.Next(nil)
	switch {
	case errors.Is(err, io.EOF):
		b.znodes = nil
		return dst, nil
	case errors.Is(err, zk.ErrNoAuth):
		err = backupRefusal{kerr.ClusterAuthorizationFailed, fmt.Errorf("the broker's login to the ensemble may not read all znodes: %w", err)}
	case err == nil && !b.privileged:
		err = backupfile.EachZnode(payload, func(z *backupfile.Znode) error {
			if slices.ContainsFunc(z.ACL, readableByAll) {
				return nil
			}
			return backupRefusal{kerr.ClusterAuthorizationFailed, errors.New(
				"some znodes are not readable by everybody, so a backup needs a super user: give the brokers an authorizer, and name this client in super.users")}
		})
	}
	if err != nil {
		b.znodes = nil
	}
	return append(dst, payload...), err
}

func readableByAll(a backupfile.ACL) bool {
	return a.Scheme == "world" && zk.Perm(a.Perms)&zk.PermRead != 0
}

// walkZnodes writes a backup of the znodes that a client sees, one after the other, from a zxid on. To a client,
// containers and znodes with a time to live look persistent. It has a session of its own, since a long list of children
// may break the connection.
func (b *backup) walkZnodes(ctx context.Context, w io.Writer, zxid int64) error {
	out := backupfile.NewWriter(w)
	defer out.Abort()
	if err := backupfile.JSON(out, backupfile.KindHeader, &backupfile.Header{ID: rand.Text(), Time: time.Now(), Zxid: zxid}); err != nil {
		return err
	}
	c, err := zksession.Connect(ctx, &b.cfg)
	if err != nil {
		return err
	}
	defer c.Abandon() // it has no ephemerals, and Close would wait for an ensemble that is away
	err = c.Sync(ctx, "/")
	for todo := []string{"/"}; len(todo) > 0 && err == nil; {
		at := todo[len(todo)-1]
		z, children, failed := readZnode(ctx, c, at)
		if todo = todo[:len(todo)-1]; errors.Is(failed, zk.ErrNoNode) || failed == nil && z == nil {
			continue
		}
		if err = failed; err == nil {
			err = out.Znode(z)
		}
		slices.Sort(children)
		for _, name := range slices.Backward(children) {
			todo = append(todo, path.Join(at, name))
		}
	}
	if err == nil {
		_, err = out.Close()
	}
	return err
}

// readZnode returns a znode and the names of its children, or nil for an ephemeral one.
func readZnode(ctx context.Context, c *zk.Client, at string) (*backupfile.Znode, []string, error) {
	if st, err := c.Exists(ctx, at); err != nil || st.EphemeralOwner != 0 {
		return nil, nil, err
	}
	data, st, err := c.Get(ctx, at)
	if err != nil {
		return nil, nil, err
	}
	z := &backupfile.Znode{
		Path: at, Data: data, Czxid: st.Czxid, Mzxid: st.Mzxid, Pzxid: st.Pzxid, Ctime: st.Ctime, Mtime: st.Mtime,
		Version: st.Version, Aversion: st.Aversion,
	}
	var children []string
	if st.NumChildren > 0 {
		if children, st, err = c.Children(ctx, at); err != nil {
			return nil, nil, err
		}
	}
	z.Creates = int32((int64(uint32(st.Cversion)) + int64(st.NumChildren)) / 2) // Cversion counts deletions too
	list, _, err := c.ACL(ctx, at)
	for _, a := range list {
		if a.ID.Scheme == "digest" && strings.HasSuffix(a.ID.ID, ":x") { // the server hides the hash from who may not change the ACL
			return nil, nil, fmt.Errorf("the ACL of %s: %w", at, zk.ErrNoAuth)
		}
		z.ACL = append(z.ACL, backupfile.ACL{Perms: int32(a.Perms), Scheme: a.ID.Scheme, ID: a.ID.ID})
	}
	return z, children, err
}

// backUpEnsemble is brokercfg.Config.BackUpZnodes for an ensemble in this process.
func (c *Cluster) backUpEnsemble(ctx context.Context, w io.Writer) error {
	leader := c.ensemble.Server(c.ensemble.Leader())
	if leader == nil {
		return errors.New("the ensemble has no leader")
	}
	return leader.WriteBackup(ctx, w)
}
