//go:build integration

package server

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// What a server does for clients while it shuts down it also answers: of the writes
// that pour in all the time, those that were executed are those that a client which
// reads to the end finds acknowledged.
func TestShutdownAnswersWhatItDoes(t *testing.T) {
	const clients = 4
	for round := range 10 {
		synctest.Test(t, func(t *testing.T) {
			m, disk := memnet.New(), vfs.NewMem()
			s := alone(t, servercfg.Config{Clients: []servercfg.Endpoint{{Network: m, Address: "c:2181"}}, OutstandingMax: 8}, disk, nothing)
			var answered [clients]int
			var wg sync.WaitGroup
			begun := make(chan struct{})
			begin := sync.OnceFunc(func() { close(begun) })
			for n := range clients {
				c := speak(t, m, "c")
				require.NotNil(t, c.hello(0, make([]byte, passwordBytes)))
				wg.Go(func() {
					for i := int32(1); ; i++ {
						op := jute.Op{Type: jute.OpCreate, Path: fmt.Sprintf("/w-%d-%d", n, i), ACL: jute.OpenACL()}
						body := op.Append((&jute.RequestHeader{Xid: i, Op: jute.OpCreate}).Append(nil))
						if _, err := c.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...)); err != nil {
							return
						}
					}
				})
				wg.Go(func() {
					for r := c.hear(); r != nil; r = c.hear() {
						answered[n]++
						if answered[n] == 50+10*round {
							begin()
						}
					}
					_ = c.Close()
				})
			}
			<-begun
			require.NoError(t, s.Shutdown(t.Context()))
			wg.Wait()
			s = alone(t, servercfg.Config{}, disk, nothing)
			executed := 0
			root, _ := s.tree.Load().Lookup("/")
			for range root.AppendChildren(nil) {
				executed++
			}
			require.Equal(t, answered[0]+answered[1]+answered[2]+answered[3], executed-1, "and /zookeeper")
			require.NoError(t, s.Close())
		})
	}
}

// A client that hung up with requests left does not keep Shutdown waiting.
func TestShutdownBehindHungUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, disk := memnet.New(), vfs.NewMem()
		slow := func(op vfs.Op) error {
			time.Sleep(time.Millisecond)
			return nil
		}
		s := alone(t, servercfg.Config{Clients: []servercfg.Endpoint{{Network: m, Address: "c:2181"}}, OutstandingMax: 1}, disk, slow)
		c := speak(t, m, "c")
		require.NotNil(t, c.hello(0, make([]byte, passwordBytes)))
		var all []byte
		for i := int32(1); i < 200; i++ {
			op := jute.Op{Type: jute.OpCreate, Path: fmt.Sprintf("/w-%d", i), ACL: jute.OpenACL()}
			body := op.Append((&jute.RequestHeader{Xid: i, Op: jute.OpCreate}).Append(nil))
			all = append(binary.BigEndian.AppendUint32(all, uint32(len(body))), body...)
		}
		_, err := c.Write(all)
		require.NoError(t, err)
		require.NoError(t, c.Close())
		time.Sleep(50 * time.Millisecond)                            // some are done
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // of the bubble's clock
		defer cancel()
		require.NoError(t, s.Shutdown(ctx))
	})
}
