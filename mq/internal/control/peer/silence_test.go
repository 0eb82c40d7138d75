//go:build integration

package peer

import (
	"context"
	"encoding/binary"
	"net"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
)

// connect returns a connection from host a to host b, and its far end.
func connect(t *testing.T) (*memnet.Network, *Conn, net.Conn) {
	n := memnet.New()
	n.BackOff()
	l, err := n.Host("b").Listen(t.Context(), "tcp", "b:1")
	require.NoError(t, err)
	c, err := (&Dialer{cfg: &brokercfg.Config{Network: n.Host("a")}}).Dial(t.Context(), "b:1", "test", 1, 1<<20)
	require.NoError(t, err)
	far, err := l.Accept()
	require.NoError(t, err)
	return n, c, far
}

func TestPatienceLastsWhileBytesArrive(t *testing.T) {
	resp := kmsg.ApiVersionsResponse{ApiKeys: make([]kmsg.ApiVersionsResponseApiKey, 10)}
	body := resp.AppendTo([]byte{0, 0, 0, 1})
	frame := append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...)
	for sent, want := range map[int]error{len(frame): nil, len(frame) - 1: os.ErrDeadlineExceeded} {
		synctest.Test(t, func(t *testing.T) {
			_, c, far := connect(t)
			c.Patience = 3 * time.Second
			require.NoError(t, c.Net.SetReadDeadline(time.Now().Add(c.Patience)))
			go func() {
				for part := range slices.Chunk(frame[:sent], 8) {
					testwait.Sleep(2 * time.Second)
					_, _ = far.Write(part)
				}
			}()
			_, err := c.Ask(kmsg.NewPtrApiVersionsRequest())
			require.ErrorIs(t, err, want)
		})
	}
}

func TestPatienceEndsALargeRequestThatNobodyReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, c, _ := connect(t)
		c.Patience = 3 * time.Second
		require.ErrorIs(t, c.Send(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: make([]byte, 1<<20)}), os.ErrDeadlineExceeded)
	})
}

func TestGuard(t *testing.T) {
	for name, c := range map[string]struct {
		gone, outage bool
		want         error
	}{
		"slow":   {want: os.ErrDeadlineExceeded},
		"gone":   {gone: true, want: net.ErrClosed},
		"outage": {outage: true, want: net.ErrClosed},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, conn, _ := connect(t)
				img := &metadata.Image{Brokers: map[int32]*metadata.Broker{2: {}}}
				if c.gone {
					clear(img.Brokers)
				}
				if c.outage {
					n.Partition("a", "b")
					time.AfterFunc(27*time.Second, n.Heal)
				}
				require.NoError(t, conn.Net.SetReadDeadline(time.Now().Add(30*time.Second)))
				defer conn.Guard(context.Background(), func() *metadata.Image { return img }, 2)()
				_, err := conn.Ask(kmsg.NewPtrApiVersionsRequest())
				require.ErrorIs(t, err, c.want)
			})
		})
	}
}
