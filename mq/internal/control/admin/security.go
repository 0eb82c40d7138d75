package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/quota"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// Quotas, SCRAM credentials and ACLs are stored in znodes that any broker may change. A change reads the znode, writes
// it back if its version is still the same, and otherwise begins again. It then waits until the image, this broker's
// copy of the metadata, shows the result.

const (
	// securityBytesMax bounds a znode with ACLs, some 6,000 of them, well within what ZooKeeper takes.
	securityBytesMax = 512 << 10
	// securityPathMax bounds a path that is built from names that a client gave.
	securityPathMax = 4 << 10
)

// UpdateClientConfig implements backend.Security.
func (a *Admin) UpdateClientConfig(ctx context.Context, e quota.Entity, change func(map[string]string) backend.Outcome) backend.Outcome {
	var next map[string]string
	try := func(ctx context.Context, session *zksession.Session) (out backend.Outcome, _ error) {
		stored, stat, err := session.ZK.Get(ctx, e.Path())
		z, err := znodeOf(e.Path(), zk.OpResult{Data: stored, Stat: stat, Err: err})
		if err != nil {
			return out, err
		}
		if next, err = zklayout.DecodeSecretConfig(z.data); err != nil {
			return backend.Outcome{Code: kerr.UnknownServerError, Text: z.path + ": " + err.Error()}, nil
		}
		out = change(next) // edits next
		if out.Code != kerr.None {
			return out, nil
		}

		var data []byte // nil deletes the znode
		if len(next) > 0 {
			data = zklayout.EncodeConfig(next)
		}
		switch {
		case bytes.Equal(data, z.data):
			return out, nil
		case len(data) > max(securityBytesMax, len(z.data)): // a znode that is too large already may still shrink
			return tooLarge(z.path, len(data)), nil
		}
		notification := zklayout.EncodeConfigChange(zklayout.ConfigChange{EntityPath: strings.TrimPrefix(z.path, "/config/")})
		return out, a.writeAndNotify(ctx, session, zklayout.ConfigChangePrefix, notification, znodeWrite{z, data})
	}
	return a.updateZnode(ctx, e.Path(), try, func(img *metadata.Image) bool { return maps.Equal(hashtrie.Get(img.ClientConfigs, e), next) })
}

func tooLarge(path string, size int) backend.Outcome {
	return backend.Outcome{Code: kerr.PolicyViolation, Text: fmt.Sprintf("%s would have %d bytes, limit is %d", path, size, securityBytesMax)}
}

// znode is what a read has found at a path.
type znode struct {
	path    string
	data    []byte
	stat    zk.Stat
	missing bool
}

func znodeOf(path string, read zk.OpResult) (znode, error) {
	if errors.Is(read.Err, zk.ErrNoNode) {
		return znode{path: path, missing: true}, nil
	}
	return znode{path: path, data: read.Data, stat: read.Stat}, read.Err
}

// znodeWrite replaces the value of a znode, unless that has changed since it was read. A nil value deletes the znode.
type znodeWrite struct {
	znode
	next []byte
}

func (w *znodeWrite) op(cfg *brokercfg.Config) zk.Op {
	switch {
	case w.missing:
		return zksession.CreateOp(cfg, w.path, w.next, zk.Persistent)
	case w.next == nil && w.stat.NumChildren == 0:
		return zk.DeleteOp(w.path, w.stat.Version)
	}
	return zk.SetOp(w.path, w.next, w.stat.Version)
}

// attempt reads znodes, and writes them on the condition that they are unchanged.
type attempt func(context.Context, *zksession.Session) (backend.Outcome, error)

// afterSync makes the attempt after a sync with ZooKeeper. A stale read could make a revocation seem needless.
func (try attempt) afterSync(ctx context.Context, session *zksession.Session) (backend.Outcome, error) {
	if err := session.ZK.Sync(ctx, "/"); err != nil {
		return backend.Outcome{}, err
	}
	return try(ctx, session)
}

// updateZnode retries a change of the znode at path until no other broker's write interferes. It then waits until the
// image shows the change.
func (a *Admin) updateZnode(ctx context.Context, path string, try attempt, shown func(*metadata.Image) bool) backend.Outcome {
	if zk.ValidatePath(path) != nil || len(path) > securityPathMax {
		return backend.Outcome{Code: kerr.InvalidRequest, Text: fmt.Sprintf("the name cannot be kept in ZooKeeper: %.200q is not a valid path, or too long", path)}
	}
	session := a.view.Session()
	if session == nil {
		return backend.Outcome{Code: kerr.NotController}
	}
	ctx, cancel := context.WithTimeout(ctx, zksession.CallTimeout)
	defer cancel()

	for {
		out, err := try.afterSync(ctx, session)
		raced := errors.Is(err, zk.ErrBadVersion) || errors.Is(err, zk.ErrNodeExists) || errors.Is(err, zk.ErrNoNode) || errors.Is(err, zk.ErrNotEmpty)
		switch {
		case out.Code != kerr.None:
			return out
		case err == nil:
			a.awaitImage(ctx, shown)
			return out
		case ctx.Err() != nil || session.ZK.Err() != nil:
			return backend.Outcome{Code: kerr.RequestTimedOut, Text: err.Error()}
		case !raced && zksession.OutcomeOf(err) == zklayout.Refused:
			return backend.Outcome{Code: kerr.UnknownServerError, Text: err.Error()}
		}
		_ = retry.Sleep(ctx, zksession.RetryPause) // read again: this write, or another one, may have taken effect
	}
}

// writeAndNotify executes writes in one multi with Apache Kafka's change notification, a sequential znode.
func (a *Admin) writeAndNotify(ctx context.Context, session *zksession.Session, prefix string, notification []byte, writes ...znodeWrite) error {
	var ops []zk.Op
	parents := []string{path.Dir(prefix)}
	for _, w := range writes {
		ops = append(ops, w.op(a.cfg))
		if w.missing {
			parents = append(parents, path.Dir(w.path))
		}
	}

	ops = append(ops, zksession.CreateOp(a.cfg, prefix, notification, zk.PersistentSequential))
	// Write is told the first znode's new value, so that the next image need not read it back.
	results, err := session.Write(ctx, writes[0].path, writes[0].next, ops...)
	if errors.Is(err, zk.ErrNoNode) {
		if err := zksession.EnsurePaths(ctx, a.cfg, session.ZK, parents...); err != nil {
			return err
		}
		results, err = session.Write(ctx, writes[0].path, writes[0].next, ops...)
	}
	if err != nil {
		return err
	}

	// Expiry reads many notifications, so it runs only for every 50th sequence number.
	if name := results[len(writes)].Path; strings.HasSuffix(name, "00") || strings.HasSuffix(name, "50") {
		a.expireNotifications(ctx, session.ZK, path.Dir(prefix))
	}
	return nil
}
