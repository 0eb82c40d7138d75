package recipes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/zk"
)

// Counter is a number that clients share. Its znode holds the number in decimal, a space, and a tag of the last
// change. After a lost response the tag shows whether the change was made, unless another change has followed.
//
// A change is a compare-and-set on the znode's version, repeated until it succeeds. With many concurrent writers
// most attempts fail.
type Counter struct {
	// ACL is the ACL of the znode that the recipe creates. Empty: zk.WorldACL(zk.PermAll).
	ACL []zk.ACL

	c    *zk.Client
	path string
}

// NewCounter returns a Counter at path, which starts at zero.
func NewCounter(c *zk.Client, path string) *Counter { return &Counter{c: c, path: path} }

// Value reads the number. The result may be stale unless the caller calls Client.Sync first.
func (k *Counter) Value(ctx context.Context) (int64, error) {
	v, _, _, err := k.read(ctx)
	if errors.Is(err, zk.ErrNoNode) {
		return 0, nil
	}
	return v, wrapError("read the counter", k.path, err)
}

// Add adds delta and returns the sum. After an error nothing was added, except after ErrConnectionLoss, when delta was
// added either once or not at all.
func (k *Counter) Add(ctx context.Context, delta int64) (int64, error) {
	return k.update(ctx, func(v int64) (int64, bool, error) {
		if sum := v + delta; (sum > v) == (delta > 0) { // no overflow
			return sum, true, nil
		}
		return 0, false, fmt.Errorf("%w: %d and %d overflow", zk.ErrBadArguments, v, delta)
	})
}

// CompareAndSwap sets the number if its current value is old, and reports whether it did. Its errors are those of Add.
func (k *Counter) CompareAndSwap(ctx context.Context, old, new int64) (bool, error) {
	swapped := false
	_, err := k.update(ctx, func(v int64) (int64, bool, error) {
		swapped = v == old
		return new, swapped, nil
	})
	return swapped && err == nil, err
}

// update replaces the number by the result of change, unless change returns false or an error.
func (k *Counter) update(ctx context.Context, change func(int64) (int64, bool, error)) (int64, error) {
	synced := false
	for {
		v, _, version, err := k.read(ctx)
		if errors.Is(err, zk.ErrNoNode) {
			if err = k.create(ctx); err == nil || lostResponse(ctx, err) {
				continue
			}
		}
		if err != nil {
			return 0, wrapError("change the counter", k.path, err)
		}
		next, ok, err := change(v)
		refused := !ok || err != nil
		if refused && !synced { // this server may lag, so sync and read again before giving up
			synced = true
			if err := k.c.Sync(ctx, k.path); err != nil {
				return 0, wrapError("change the counter", k.path, err)
			}
			continue
		}
		if refused {
			return v, wrapError("change the counter", k.path, err)
		}
		err = k.set(ctx, next, version)
		if !errors.Is(err, zk.ErrBadVersion) {
			return next, wrapError("change the counter", k.path, err)
		}
	}
}

// set writes the number if the znode has the given version, and otherwise returns ErrBadVersion. It returns
// ErrConnectionLoss if the outcome is unknown.
func (k *Counter) set(ctx context.Context, v int64, version int32) error {
	tag := newTag()
	data := []byte(strconv.FormatInt(v, 10) + " " + tag)
	_, err := k.c.Set(ctx, k.path, data, version)
	if !lostResponse(ctx, err) {
		return err
	}

	for lostResponse(ctx, err) { // a retry is safe: the version lets at most one attempt succeed
		_, err = k.c.Set(ctx, k.path, data, version)
	}
	if errors.Is(err, zk.ErrBadVersion) {
		return k.resolveLostSet(ctx, tag, version)
	}
	if err != nil {
		return k.unknownOutcome(err)
	}
	return nil
}

// resolveLostSet finds out whether the write that replaced version was ours, which had the tag.
func (k *Counter) resolveLostSet(ctx context.Context, tag string, version int32) error {
	if err := k.c.Sync(ctx, k.path); err != nil {
		return k.unknownOutcome(err)
	}
	_, storedTag, storedVersion, err := k.read(ctx)
	switch {
	case err != nil:
		return k.unknownOutcome(zk.ErrConnectionLoss)
	case storedTag == tag:
		return nil
	case storedVersion == version+1: // the only write since then is another client's
		return zk.ErrBadVersion
	}
	return k.unknownOutcome(zk.ErrConnectionLoss) // a later write may have replaced our tag
}

func (k *Counter) unknownOutcome(cause error) error {
	return &zk.OpError{Op: "set", Path: k.path, Err: cause, Unknown: true}
}

func (k *Counter) read(ctx context.Context) (v int64, tag string, version int32, err error) {
	data, stat, err := k.c.Get(ctx, k.path)
	if err != nil {
		return 0, "", 0, err
	}
	number, tag, _ := strings.Cut(string(data), " ")
	number = cmp.Or(number, "0")
	v, err = strconv.ParseInt(number, 10, 64)
	return v, tag, stat.Version, err
}

func (k *Counter) create(ctx context.Context) error {
	if err := ensurePath(ctx, k.c, zk.ParentPath(k.path), k.ACL); err != nil {
		return err
	}
	_, err := k.c.Create(ctx, k.path, []byte("0"), zk.Persistent, k.ACL...)
	if errors.Is(err, zk.ErrNodeExists) {
		return nil
	}
	return err
}
