//go:build integration

package server_test

import (
	"io"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// A bit of a znode's data changes in a server's memory. No digest shows that, since
// they are brought up to date change by change; whoever reads the whole tree finds
// it: the server stops, and neither its disk nor a learner gets what is wrong (N2).
func TestDamagedMemoryStops(t *testing.T) {
	for name, find := range map[string]func(f *flock, id int64){
		"saved": func(f *flock, id int64) {
			c := f.connect(id%3 + 1)
			for range 50 {
				_, err := c.Set(f.t.Context(), "/other", nil, zk.AnyVersion)
				require.NoError(f.t, err)
			}
			require.NoError(f.t, c.Close())
		},
		"streamed": func(f *flock, id int64) {
			_, err := f.servers[id].WriteSnapshot(f.t.Context(), io.Discard)
			require.ErrorIs(f.t, err, tree.ErrDamaged)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startDigests(t, 3, func(c *servercfg.Config) { c.SnapCount = 20 })
				c := f.connect(1, 2, 3)
				for _, path := range []string{"/cold", "/other"} {
					_, err := c.Create(t.Context(), path, []byte("cold"), zk.Persistent)
					require.NoError(t, err)
				}
				require.NoError(t, c.Close())
				synctest.Wait()
				id := f.leader()
				n, _ := f.servers[id].Tree().Lookup("/cold")
				require.Equal(t, "cold", string(n.Data()))
				n.Data()[0] ^= 1
				find(f, id)
				f.stops(id, "damaged in memory")
				f.start(id, false, specs(1, 2, 3)...)
				f.ready(1, 2, 3)
				c = f.connect(id)
				data, _, err := c.Get(t.Context(), "/cold")
				require.NoError(t, err)
				require.Equal(t, "cold", string(data))
				require.NoError(t, c.Close())
			})
		})
	}
}
