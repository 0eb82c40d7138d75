package wsport

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// silenceMax is how long a connection that has not reached the gateway keeps its place while others wait for one.
const silenceMax = time.Second

// arrivals holds the latest connections, oldest first. It bounds the connections that the gateway's own limits do not
// count yet, and keeps silent connections from locking clients out.
type arrivals chan *arrival

// arrival is an accepted connection.
type arrival struct {
	conn  net.Conn
	since time.Time
	// pending ends by handOver, when the gateway has read the client's first message.
	pending  context.Context
	handOver context.CancelFunc
}

type arrivalKey struct{}

func newArrivals() arrivals { return make(arrivals, min(max(descriptors.Limit()/16, 16), 1024)) }

// add is http.Server.ConnContext, so the server accepts no other connection while it waits for a place.
func (all arrivals) add(ctx context.Context, conn net.Conn) context.Context {
	if len(all) == cap(all) {
		oldest := <-all
		_ = retry.Sleep(oldest.pending, silenceMax-time.Since(oldest.since))
		if oldest.pending.Err() == nil {
			oldest.hangUp()
		}
	}

	if secure, ok := conn.(*tls.Conn); ok { // its Close would wait for a client that does not read
		conn = secure.NetConn()
	}
	a := &arrival{conn: conn, since: time.Now()}
	a.pending, a.handOver = context.WithCancel(context.Background())
	all <- a
	return context.WithValue(ctx, arrivalKey{}, a)
}

func arrivalOf(r *http.Request) *arrival { return r.Context().Value(arrivalKey{}).(*arrival) }

func (a *arrival) hangUp() { _ = a.conn.Close() }
