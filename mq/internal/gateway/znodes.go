package gateway

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk"
)

// narrowDir has a znode for each topic that may be "narrow": created with too few replicas while brokers were missing.
const narrowDir = "narrow"

// Znodes is the gateways' tree of znodes, as one session reaches it. It keeps the directories "narrow", "unguarded" and
// "checks" for itself. Set the fields, and call Prepare.
type Znodes struct {
	Client *zk.Client
	Root   string
	Wanted []zk.ACL // the ACL that the znodes should have, from Cluster.ACL

	createsOpen atomic.Bool // new znodes are open to all despite Wanted, while gateways without an ACL still run
}

// Path returns the path of a znode under the root.
func (z *Znodes) Path(names ...string) string { return z.Root + "/" + strings.Join(names, "/") }

// Again repeats an idempotent operation until the ensemble has responded to it, or ctx ends.
func Again(ctx context.Context, op func() error) error {
	for failures := 1; ; failures++ {
		err := op()
		if !isTransient(err) {
			return err
		}
		if retry.Sleep(ctx, Backoff.Delay(failures)) != nil {
			return err
		}
	}
}

// isTransient reports whether the same ZooKeeper request may succeed if it is sent again.
func isTransient(err error) bool {
	return isAnyOf(err, zk.ErrConnectionLoss, zk.ErrOperationTimeout, zk.ErrRequestTimeout, zk.ErrThrottled, zk.ErrSessionMoved)
}

func isAnyOf(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// Do executes an idempotent operation.
func (z *Znodes) Do(ctx context.Context, op zk.Op) (result zk.OpResult, err error) {
	err = Again(ctx, func() error {
		result, err = z.Client.Do(ctx, op)
		return err
	})
	return result, err
}

// Children lists a directory under the root, in sorted order.
func (z *Znodes) Children(ctx context.Context, dir string) ([]string, error) {
	result, err := z.Do(ctx, zk.ChildrenOp(z.Path(dir)))
	return result.Children, err
}

// Count returns the number of znodes in a directory under the root.
func (z *Znodes) Count(ctx context.Context, dir string) (int, error) {
	result, err := z.Do(ctx, zk.ExistsOp(z.Path(dir)))
	return int(result.Stat.NumChildren), err
}

// Ignore returns err unless it is one of the harmless ones.
func Ignore(err error, harmless ...error) error {
	if isAnyOf(err, harmless...) {
		return nil
	}
	return err
}
