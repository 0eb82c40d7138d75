package migrate

import (
	"crypto/rand"
	"errors"
	"io"
	"math"
	"time"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// epochsSkipped is how many epochs a restored ensemble starts above its backup. The original ensemble has continued
// since the backup, using one epoch per election, and clients may hold its later zxids, for example as fencing tokens.
const epochsSkipped = 10_000

// WriteBackup writes a backup of the znodes of a snapshot, except the ephemerals and the configuration.
func WriteBackup(w io.Writer, snap *tree.Snapshot, now time.Time) error {
	out := backupfile.NewWriter(w)
	defer out.Abort()
	if err := backupfile.JSON(out, backupfile.KindHeader, &backupfile.Header{ID: rand.Text(), Time: now, Zxid: snap.Zxid()}); err != nil {
		return err
	}

	var acl []backupfile.ACL
	for z := range snap.Znodes() {
		if z.Session != 0 || z.Path == tree.ConfigPath {
			continue
		}
		acl = acl[:0]
		for _, a := range z.ACL {
			acl = append(acl, backupfile.ACL{Perms: int32(a.Perms), Scheme: a.ID.Scheme, ID: a.ID.ID})
		}
		err := out.Znode(&backupfile.Znode{
			Path: z.Path, Data: z.Data, ACL: acl, Czxid: z.Czxid, Mzxid: z.Mzxid, Pzxid: z.Pzxid, Ctime: z.Ctime, Mtime: z.Mtime,
			Version: z.Version, Aversion: z.Aver, Creates: z.Creates, Container: z.Container, TTL: z.TTL,
		})
		if err != nil {
			return err
		}
	}

	_, err := out.Close()
	return err
}

// ReadBackup reads a backup to its end, and returns the tree of its znodes and its date. The backup of an mq cluster
// also has the records of topics, which ReadBackup skips.
func ReadBackup(r io.Reader, cfg tree.Config) (_ *tree.Tree, taken time.Time, _ error) {
	in := backupfile.NewReader(r)
	var b *tree.Builder // set at the header, which the reader returns first
	var buf []byte
	for {
		kind, payload, err := in.Next(buf)
		buf = payload
		switch {
		case errors.Is(err, io.EOF):
			t, err := b.Finish()
			if err != nil {
				return nil, taken, backupfile.Damaged("%v", err)
			}
			return t, in.Header.Time, nil
		case err != nil:
			return nil, taken, err
		case kind == backupfile.KindHeader:
			epoch := in.Header.Zxid>>32 + epochsSkipped
			if in.Header.Zxid < 0 || epoch >= math.MaxInt32 {
				return nil, taken, backupfile.Damaged("no zxids are left above %#x", in.Header.Zxid)
			}
			b = tree.NewBuilder(cfg, epoch<<32)
		case kind == backupfile.KindZnodes:
			err = backupfile.EachZnode(payload, func(z *backupfile.Znode) error { return addZnode(b, z) })
			if err != nil {
				return nil, taken, err
			}
		}
	}
}

func addZnode(b *tree.Builder, z *backupfile.Znode) error {
	if z.Path == tree.ConfigPath {
		return nil
	}
	acl := make([]jute.ACL, len(z.ACL))
	for i, a := range z.ACL {
		acl[i] = jute.ACL{Perms: a.Perms, ID: jute.ID{Scheme: a.Scheme, ID: a.ID}}
	}

	err := b.Znode(&tree.Znode{
		Path: z.Path, Data: z.Data, ACL: acl, Czxid: z.Czxid, Mzxid: z.Mzxid, Pzxid: z.Pzxid, Ctime: z.Ctime, Mtime: z.Mtime,
		Version: z.Version, Aver: z.Aversion, Creates: z.Creates, Container: z.Container, TTL: z.TTL,
	})
	if err != nil {
		return backupfile.Damaged("%v", err)
	}
	return nil
}
