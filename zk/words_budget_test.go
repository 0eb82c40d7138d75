package zk_test

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// A client that keeps asking for all watches and reads no answer stays within the limit on unread replies. A client
// that reads gets its list, and small answers do not wait for large ones (S10, S16).
func TestAnswersOfWordsHaveALimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const conns, paths, total = 8, 1500, 8 << 20
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Server: zk.Config{OutputBytesTotalMax: total, FourLetterWords: []string{"*"}}})
		c := e.Connect()
		path := "/" + strings.Repeat("x", 1000)
		for range paths {
			_, err := c.Exists(t.Context(), path, zk.Watch(func(zk.Event) {}))
			require.ErrorIs(t, err, zk.ErrNoNode)
			path = path[:990] + zk.BaseName(path)[:1] + path[991:] + "y"
		}
		var idle []*wire
		for range conns {
			w := dialWire(t, e, 1)
			w.raw([]byte("wchp"))
			idle = append(idle, w)
		}
		synctest.Wait()
		require.Positive(t, unread(e))
		require.LessOrEqual(t, unread(e), int64(total/2))
		small := dialWire(t, e, 1)
		small.raw([]byte("ruok"))
		answer, err := io.ReadAll(small)
		require.NoError(t, err)
		require.Equal(t, "imok", string(answer))

		reads := dialWire(t, e, 1)
		reads.raw([]byte("wchp"))
		answer, err = io.ReadAll(reads)
		require.NoError(t, err)
		require.Equal(t, paths, strings.Count(string(answer), "\n/")+1)
		for _, w := range idle {
			_ = w.Close()
		}
		synctest.Wait()
		require.Zero(t, unread(e))
		_, err = c.Exists(t.Context(), "/zookeeper")
		require.NoError(t, err)
	})
}

// Quotas can make mntr long. Then it takes space as large words do, and is not
// answered where there can be none.
func TestMntrOfManyQuotasTakesBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const namespaces = 1000
		for total, told := range map[int]int{0: 4 * namespaces, 256 << 10: 0} {
			e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Server: zk.Config{OutputBytesTotalMax: total, FrameBytesMax: 64 << 10, FourLetterWords: []string{"*"}}})
			c := e.Connect()
			var ops []zk.Op
			for i := range namespaces {
				at := fmt.Sprintf("/zookeeper/quota/%050d", i)
				ops = append(ops, zk.CreateOp(at, nil, zk.Persistent), zk.CreateOp(at+"/zookeeper_limits", []byte("count=9"), zk.Persistent))
			}
			for some := range slices.Chunk(ops, 200) {
				_, err := c.Multi(t.Context(), some...)
				require.NoError(t, err)
			}
			w := dialWire(t, e, 1)
			w.raw([]byte("mntr"))
			answer, err := io.ReadAll(w)
			require.NoError(t, err)
			require.Equal(t, told, strings.Count(string(answer), "_per_namespace\t"))
			synctest.Wait()
			require.Zero(t, unread(e))
		}
	})
}
