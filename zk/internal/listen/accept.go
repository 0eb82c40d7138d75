package listen

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"net"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

const acceptBackoff = 100 * time.Millisecond

// Accepted yields the connections of l until l closes or the server stops. After any other error it logs msg and waits.
func Accepted(ctx context.Context, log *slog.Logger, l net.Listener, msg string) iter.Seq[net.Conn] {
	return func(yield func(net.Conn) bool) {
		for {
			conn, err := l.Accept()
			if err == nil {
				if !yield(conn) {
					return
				}
				continue
			}
			if errors.Is(err, net.ErrClosed) || ctx.Err() != nil {
				return
			}
			log.Warn(msg, "err", err, "cure", "if the process is out of file descriptors, raise ulimit -n")
			if retry.Sleep(ctx, acceptBackoff) != nil {
				return
			}
		}
	}
}
