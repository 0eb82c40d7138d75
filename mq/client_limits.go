package mq

import (
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// otherRequestBytesMax is what this package's brokers take of any request but Produce. Apache's take more, so the client tries.
const otherRequestBytesMax = 4 << 20

var (
	errBrokerFull      = errors.New("the broker has all the connections that max.connections or max.connections.per.ip allows")
	errRequestTooLarge = errors.New("vivarium's brokers take requests of 4 MiB at most, Apache's of socket.request.max.bytes")
)

// blameSize explains a connection that the broker ended on a large request: hanging up is how brokers refuse one, and they would do it again.
func blameSize(err error, req kmsg.Request, size int) error {
	if err == nil || size <= otherRequestBytesMax || req.Key() == int16(kmsg.Produce) || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
		return err
	}
	return fmt.Errorf("%s of %d bytes: %w: %w", kmsg.NameForKey(req.Key()), size, errRequestTooLarge, err)
}
