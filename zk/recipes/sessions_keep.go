package recipes

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk"
)

// keeper repeats a recipe's work in one session after another, until its context ends.
type keeper struct {
	connect func(context.Context) (*zk.Client, error)
	log     *slog.Logger

	failures int // rounds in a row that ended soon
}

func newKeeper(connect func(context.Context) (*zk.Client, error), log *slog.Logger, path string) *keeper {
	return &keeper{connect: connect, log: cmp.Or(log, slog.Default()).With("path", path)}
}

var keeperBackoff = retry.Backoff{First: 10 * time.Millisecond, Max: time.Second}

// refusals are the errors that another attempt would meet again.
var refusals = []error{
	zk.ErrAuthFailed, zk.ErrNoAuth, zk.ErrInvalidACL, zk.ErrBadArguments, zk.ErrTooLarge, zk.ErrNodeExists,
	zk.ErrEphemeralParent, zk.ErrUnimplemented,
}

func isRefusal(err error) bool {
	return slices.ContainsFunc(refusals, func(refusal error) bool { return errors.Is(err, refusal) })
}

// run calls begin for each session, and the function that begin returns for as long as the session lasts. It returns
// the context's error or a refusal.
func (k *keeper) run(ctx context.Context, begin func(*zk.Client) (round func(context.Context) error)) error {
	return k.repeat(ctx, func(ctx context.Context) error {
		c, err := k.connect(ctx)
		if err != nil {
			return err
		}
		defer c.Close() // if no server responds, the session ends by its timeout
		return duringSession(ctx, c, func(ctx context.Context) error {
			err := k.repeat(ctx, begin(c))
			if errors.Is(err, zk.ErrClosed) || errors.Is(c.Err(), zk.ErrClosed) {
				return nil // the program has closed this client, and the next one may work
			}
			return cmp.Or(c.Err(), err)
		})
	})
}

// repeat calls fn with growing pauses, until the context ends, fn is refused, or what fn uses has ended for good.
func (k *keeper) repeat(ctx context.Context, fn func(context.Context) error) error {
	for ctx.Err() == nil {
		began := time.Now()
		err := fn(ctx)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case isRefusal(err), errors.Is(err, zk.ErrClosed):
			return err
		case err != nil:
			k.log.Warn("recipes: trying again", "err", err)
		}
		k.failures++
		if time.Since(began) >= keeperBackoff.Max {
			k.failures = 1
		}
		_ = retry.Sleep(ctx, retry.Jitter(keeperBackoff.Delay(k.failures), rand.Int64N))
	}
	return ctx.Err()
}
