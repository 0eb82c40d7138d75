package amqp

import (
	"bytes"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

// recorder is a socket that keeps each write.
type recorder struct {
	net.Conn
	writes [][]byte
}

func (*recorder) SetWriteDeadline(time.Time) error { return nil }

func (r *recorder) Write(p []byte) (int, error) {
	r.writes = append(r.writes, bytes.Clone(p))
	return len(p), nil
}

func TestOutboxJoinsNeighbouringConfirms(t *testing.T) {
	socket := new(recorder)
	o := newOutbox(socket, frameMax, gateway.NewBudget(1<<30, 0, nil).CommonAccount(), nil)
	o.confirm(1, 1, false)
	o.confirm(1, 2, false)
	o.reply(1, &frame.Nack{Tag: 3})
	o.confirm(1, 4, false)
	o.confirm(2, 1, false)
	o.end()
	require.NoError(t, o.run(0))

	var want frame.Writer
	want.Method(1, &frame.Ack{Tag: 2, Multiple: true})
	want.Method(1, &frame.Nack{Tag: 3})
	want.Method(1, &frame.Ack{Tag: 4})
	want.Method(2, &frame.Ack{Tag: 1})
	require.Equal(t, [][]byte{want.Swap(nil)}, socket.writes)
}

func TestOutboxWritesDeliveriesInFewBoundedPieces(t *testing.T) {
	socket := new(recorder)
	o := newOutbox(socket, frameMax, gateway.NewBudget(1<<30, 0, nil).CommonAccount(), nil)
	for o.deliver(1, exchange.Delivery{Message: &exchange.Message{Body: make([]byte, 128)}}) {
	}
	require.InDelta(t, 1000, len(o.mu.items), 50)
	o.replyWith(1, &frame.GetOK{}, &exchange.Message{Body: make([]byte, 4*frameMax)})
	o.end()
	require.NoError(t, o.run(0))
	require.LessOrEqual(t, len(socket.writes), 8)
	for _, written := range socket.writes {
		require.Less(t, len(written), writeBytes+frameMax)
	}
}
