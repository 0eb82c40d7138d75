//go:build integration

package peer

import (
	"bytes"
	"encoding/binary"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
)

// shortLogins is a connection to a broker whose logins last a minute. Writing a request takes a second.
type shortLogins struct {
	net.Conn
	responses bytes.Buffer
	expires   time.Time
}

func (b *shortLogins) Read(p []byte) (int, error) { return b.responses.Read(p) }
func (b *shortLogins) Close() error               { return nil }

func (b *shortLogins) Write(frame []byte) (int, error) {
	testwait.Sleep(time.Second)
	resp := kmsg.ResponseForKey(int16(binary.BigEndian.Uint16(frame[4:])))
	resp.SetVersion(int16(binary.BigEndian.Uint16(frame[6:])))
	if login, ok := resp.(*kmsg.SASLAuthenticateResponse); ok {
		login.SessionLifetimeMillis = time.Minute.Milliseconds()
		b.expires = time.Now().Add(time.Minute)
	}
	if resp.Key() != int16(kmsg.SASLHandshake) && time.Now().After(b.expires) {
		return 0, net.ErrClosed
	}

	body := bytes.Clone(frame[8:12]) // the correlation id
	if resp.IsFlexible() {
		body = append(body, 0) // no tags
	}
	body = resp.AppendTo(body)
	b.responses.Write(binary.BigEndian.AppendUint32(nil, uint32(len(body))))
	b.responses.Write(body)
	return len(frame), nil
}

func TestPipelineOutlastsItsLogin(t *testing.T) {
	for name, size := range map[string]int{"due between batches": 1, "due within a batch": 7} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conn := NewConn(&shortLogins{}, "test", 1<<20)
				require.NoError(t, conn.LogIn(t.Context(), sasl.NewClient(&sasl.Login{Mechanism: sasl.Plain})))
				for range 100 {
					calls := make([]*Call, size)
					for i := range calls {
						calls[i] = &Call{ctx: t.Context(), req: &kmsg.MetadataRequest{}, done: make(chan error, 1)}
					}
					require.NoError(t, Pipeline(conn, calls))
					require.IsType(t, &kmsg.MetadataResponse{}, calls[size-1].resp)
				}
			})
		})
	}
}
