package recipes

import (
	"context"
	"errors"
	"iter"

	"github.com/vivarium-go/vivarium/zk"
)

// ConfigWatch follows the data of one znode, such as a program's configuration.
// It only reads: set the data with the client, conditionally on Config.Version.
type ConfigWatch struct {
	c       *zk.Client
	path    string
	changed watches // reuses a watch that has not fired, so that abandoned waits do not pile up watches
}

// NewConfigWatch returns a ConfigWatch of path.
func NewConfigWatch(c *zk.Client, path string) *ConfigWatch { return &ConfigWatch{c: c, path: path} }

// Config is the data of a znode at some point in time.
type Config struct {
	Exists  bool   // whether there is a znode; the rest is zero if not
	Data    []byte // owned by the receiver
	Version int32  // for a conditional Set of the client
	Mzxid   int64  // of its last change: a greater one is newer
}

// Values yields the configuration at once, and again after each change, deletion or creation. A slow consumer skips
// intermediate values, but always gets the newest. The sequence ends with an error when ctx or the session ends.
// Without a connection it waits, and the last value may be stale.
func (w *ConfigWatch) Values(ctx context.Context) iter.Seq2[Config, error] {
	return func(yield func(Config, error) bool) {
		last := Config{}
		first := true
		for {
			change := w.changed.forPath(w.path)
			now, err := w.read(ctx, change.option)
			if err != nil {
				yield(Config{}, wrapError("watch", w.path, err))
				return
			}
			changed := first || now.Exists != last.Exists || now.Mzxid != last.Mzxid
			if changed && !yield(now, nil) {
				return
			}
			last = now
			first = false
			if err := change.wait(ctx); err != nil {
				yield(Config{}, wrapError("watch", w.path, err))
				return
			}
		}
	}
}

// Value reads the configuration once. The result may be stale unless the caller calls Client.Sync first.
func (w *ConfigWatch) Value(ctx context.Context) (Config, error) {
	now, err := w.read(ctx)
	return now, wrapError("read", w.path, err)
}

// read reads the znode. A watch is armed whether or not it exists.
func (w *ConfigWatch) read(ctx context.Context, watch ...zk.ReadOption) (Config, error) {
	for {
		data, stat, err := w.c.Get(ctx, w.path, watch...)
		if !errors.Is(err, zk.ErrNoNode) {
			return Config{err == nil, data, stat.Version, stat.Mzxid}, err
		}
		if len(watch) == 0 {
			return Config{}, nil
		}
		// Get arms no watch on a missing znode, but Exists does. If the znode exists by now, read it again.
		_, err = w.c.Exists(ctx, w.path, watch...)
		if errors.Is(err, zk.ErrNoNode) {
			return Config{}, nil
		}
		if err != nil {
			return Config{}, err
		}
	}
}
