package api

import (
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
)

func TestRefusedClientsDoNotEndTheLoginOfABroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		img, _ := metadata.NewBuilder().Image()
		s := New(Config{
			RequestBytesMax: 1 << 20, FetchBytesMax: 1 << 20, ConnectionsMax: func() (int, int) { return 1, 9 }, InFlightMax: 9, QueuedBytesMax: 1 << 20,
			IdleMax: time.Hour, StallMax: time.Hour, Logger: slog.New(slog.DiscardHandler),
		}, backend.Backend{Metadata: &fakeBackend{img: img}})
		defer s.Close()
		dial := func(l *Listener) net.Conn {
			near, far := net.Pipe()
			t.Cleanup(func() { _ = near.Close() })
			s.admit(far, l)
			return near
		}
		clients, req := &Listener{}, kmsg.NewPtrApiVersionsRequest()
		hello := kmsg.NewRequestFormatter(kmsg.FormatterClientID("broker-2")).AppendRequest(nil, req, 42)
		dial(clients)
		broker := dial(&Listener{InterBroker: true, SASL: &sasl.Server{}})
		for range 3 {
			_, err := broker.Write(hello)
			require.NoError(t, err)
			receive(t, broker, req)
			dial(clients)
			time.Sleep(time.Second)
		}

		time.Sleep(2 * time.Second)
		dial(clients)
		synctest.Wait()
		_, err := broker.Write(hello)
		require.Error(t, err, "the name of a broker holds a place only for the time of a login")
	})
}
