//go:build integration

package ordinary_test

import (
	"context"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// traffic counts what all machines do on the network and on their disks.
type traffic struct{ networkBytes, diskBytes, syncs atomic.Int64 }

func (t *traffic) reset() {
	t.networkBytes.Store(0)
	t.diskBytes.Store(0)
	t.syncs.Store(0)
}

func (t *traffic) report(f *figures) {
	units := float64(max(f.offered, 1))
	f.network = float64(t.networkBytes.Load()) / units
	f.disk = float64(t.diskBytes.Load()) / units
	f.syncs = float64(t.syncs.Load()) / units
}

// countedNetwork counts the bytes of the connections that it dials, in both directions.
type countedNetwork struct {
	mq.Network
	traffic *traffic
}

func (n countedNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return countedConn{conn, n.traffic}, nil
}

type countedConn struct {
	net.Conn
	traffic *traffic
}

func (c countedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.traffic.networkBytes.Add(int64(n))
	return n, err
}

func (c countedConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.traffic.networkBytes.Add(int64(n))
	return n, err
}

// diskSpeed describes a cloud volume. All its files share one rate, and any number of syncs may be in flight.
type diskSpeed struct {
	perSync        time.Duration
	bytesPerSecond int64
	inOrder        bool          // a sync waits for all bytes of the earlier ones
	perOperation   time.Duration // for how long each sync occupies the volume, whatever its bytes
}

// volume is a disk of some speed. A write goes to the cache at once, and the file's next sync waits for those bytes.
// It does not show that it is in memory, so logs preallocate their files as on a real disk.
type volume struct {
	vfs.FS
	speed   diskSpeed
	traffic *traffic
	writing chan struct{} // is full while bytes are written to the medium
	// stallsNext makes the broker's next sync take stallTime longer.
	stallsNext atomic.Bool

	mu    sync.Mutex
	dirty map[string]span // by file; a byte that is written twice before a sync counts once
}

type span struct{ from, to int64 }

func newVolume(speed diskSpeed, t *traffic) *volume {
	v := &volume{speed: speed, traffic: t, writing: make(chan struct{}, 1), dirty: map[string]span{}}
	v.FS = vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		switch op.Kind {
		case vfs.OpWrite:
			v.markDirty(op.Name, span{op.Off, op.Off + int64(op.Len)})
		case vfs.OpSync, vfs.OpSyncDir:
			if !strings.Contains(op.Name, "zk-") && v.stallsNext.Swap(false) {
				testwait.Sleep(stallTime)
			}
			v.sync(v.takeDirty(op.Name))
		case vfs.OpRemove:
			v.takeDirty(op.Name)
		}
		return nil
	})
	return v
}

func (v *volume) Boot() string { return vfs.Boot(v.FS) }

func (v *volume) markDirty(name string, written span) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if before, found := v.dirty[name]; found {
		written = span{min(before.from, written.from), max(before.to, written.to)}
	}
	v.dirty[name] = written
}

func (v *volume) takeDirty(name string) (bytes int64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	dirty := v.dirty[name]
	delete(v.dirty, name)
	return dirty.to - dirty.from
}

// sync writes the bytes in pieces, which alternate with those of other syncs, or else in one piece.
func (v *volume) sync(bytes int64) {
	v.traffic.syncs.Add(1)
	v.traffic.diskBytes.Add(bytes)
	piece := int64(256 << 10)
	if v.speed.inOrder {
		bytes = max(bytes, 1) // so that even the sync of a directory waits
		piece = bytes
	}
	for ; bytes > 0; bytes -= piece {
		v.writing <- struct{}{}
		testwait.Sleep(time.Duration(min(bytes, piece) * int64(time.Second) / v.speed.bytesPerSecond))
		<-v.writing
	}
	if v.speed.perOperation > 0 {
		v.writing <- struct{}{}
		testwait.Sleep(v.speed.perOperation)
		<-v.writing
	}
	testwait.Sleep(v.speed.perSync)
}
