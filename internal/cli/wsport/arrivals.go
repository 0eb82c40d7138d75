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

// The gateway's connection limits apply only after the WebSocket upgrade. This file bounds the connections before that
// point. Each accepted connection enters a fixed-size queue. When the queue is full, the oldest entry leaves it, and is
// closed unless it has sent the gateway a message within silenceMax of its arrival.

// silenceMax is how long a new connection may stay silent while others wait to be accepted.
const silenceMax = time.Second

// arrivals is the queue of the latest connections, oldest first.
type arrivals chan *arrival

// arrival is an accepted connection.
type arrival struct {
	conn  net.Conn
	since time.Time
	// silent is cancelled by markSpoken, once the gateway has read the client's first message.
	silent     context.Context
	markSpoken context.CancelFunc
}

type arrivalKey struct{}

func newArrivals() arrivals { return make(arrivals, min(max(descriptors.Limit()/16, 16), 1024)) }

// add queues a new connection. It is the http.Server's ConnContext, so no connection is accepted while add waits.
func (all arrivals) add(ctx context.Context, conn net.Conn) context.Context {
	if len(all) == cap(all) {
		oldest := <-all
		// The sleep ends early if the connection has spoken, or speaks meanwhile.
		_ = retry.Sleep(oldest.silent, silenceMax-time.Since(oldest.since))
		if oldest.silent.Err() == nil {
			oldest.hangUp()
		}
	}

	if secure, ok := conn.(*tls.Conn); ok { // its Close would wait for a client that does not read
		conn = secure.NetConn()
	}
	a := &arrival{conn: conn, since: time.Now()}
	a.silent, a.markSpoken = context.WithCancel(context.Background())
	all <- a
	return context.WithValue(ctx, arrivalKey{}, a)
}

func arrivalOf(r *http.Request) *arrival { return r.Context().Value(arrivalKey{}).(*arrival) }

func (a *arrival) hangUp() { _ = a.conn.Close() }
