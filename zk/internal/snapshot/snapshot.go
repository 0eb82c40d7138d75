package snapshot

import (
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/migrate"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// ChunkBytes is the size of the pieces in which a snapshot is written or sent.
const ChunkBytes = 256 << 10

// Handle pins one state of the tree, whose old versions stay in memory until Release. One goroutine reads it.
type Handle struct {
	snap     *tree.Snapshot
	members  *zab.Membership // the configuration as of the snapshot; may be nil
	onDamage func(error)     // called if the tree is damaged; may be nil
	once     sync.Once
	Sent     bool // the sender to a peer owns the handle, and releases it; only the server's loop uses this field
}

// Take pins the published state of t until the handle is released. members and onDamage may be nil; see Handle.
func Take(t *tree.Tree, members *zab.Membership, onDamage func(error)) *Handle {
	return &Handle{snap: t.Snapshot(), members: members, onDamage: onDamage}
}

// ReleaseUnsent releases the snapshots that no message carried, and returns hs emptied.
func ReleaseUnsent(hs []*Handle) []*Handle {
	for _, h := range hs {
		if !h.Sent {
			h.Release()
		}
	}
	return hs[:0]
}

// Zxid returns the last entry that the snapshot includes.
func (h *Handle) Zxid() zab.Zxid { return zab.Zxid(h.snap.Zxid()) }

// Membership returns the configuration as of the snapshot.
func (h *Handle) Membership() *zab.Membership { return h.members }

// Append appends the next chunk, of about size bytes, and reports whether more follow. An error invalidates all
// earlier chunks.
func (h *Handle) Append(dst []byte, size int) (_ []byte, more bool, err error) {
	dst, more = h.snap.Append(dst, size)
	if err = h.snap.Err(); err != nil {
		err = fmt.Errorf("zk: %w", err)
		if h.onDamage != nil {
			h.onDamage(err)
		}
	}
	return dst, more, err
}

// Release unpins the state. Any goroutine may call it, repeatedly, and on a nil Handle.
func (h *Handle) Release() {
	if h != nil {
		h.once.Do(h.snap.Close)
	}
}

// Stream writes the whole snapshot to w, and releases it.
func (h *Handle) Stream(w io.Writer) error {
	defer h.Release()
	var chunk []byte
	for more := true; more; {
		var err error
		if chunk, more, err = h.Append(chunk[:0], ChunkBytes); err != nil {
			return err
		}
		if _, err = w.Write(chunk); err != nil {
			return err
		}
	}
	return nil
}

// WriteBackup writes the snapshot in the format of backups.
func (h *Handle) WriteBackup(w io.Writer) error { return migrate.WriteBackup(w, h.snap, time.Now()) }

// Received is the tree that a learner has built from its leader's snapshot.
type Received struct {
	Tree    *tree.Tree
	Members *zab.Membership // may be nil
}

// Membership returns the configuration as of the snapshot, or nil.
func (i *Received) Membership() *zab.Membership { return i.Members }

// Zxid returns the last entry that the snapshot includes.
func (i *Received) Zxid() zab.Zxid { return zab.Zxid(i.Tree.Applied()) }

// EstimateBytes returns about how large a snapshot would be.
func EstimateBytes(t *tree.Tree) int64 {
	const perZnode, perSession = 80, 32
	st := t.Stats()
	return st.DataBytes + perZnode*st.Znodes + perSession*st.Sessions
}
