package accepting

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// DescriptorsCure is the advice for a single failure of Accept.
const DescriptorsCure = "if the process is out of file descriptors, raise ulimit -n"

// Loop passes the connections of l to serve, until l is closed or ctx ends, and returns the last error of Accept. It
// reports any other error, such as a lack of descriptors, and tries again after a pause that grows to a second.
func Loop(ctx context.Context, l net.Listener, serve func(net.Conn), report func(error)) error {
	backoff := retry.Backoff{First: 5 * time.Millisecond, Max: time.Second}
	for failures := 0; ; {
		conn, err := l.Accept()
		if err == nil {
			failures = 0
			serve(conn)
			continue
		}
		if errors.Is(err, net.ErrClosed) || ctx.Err() != nil {
			return err
		}

		failures++
		report(err)
		if retry.Sleep(ctx, backoff.Delay(failures)) != nil {
			return err
		}
	}
}
