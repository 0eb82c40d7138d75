package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/quota"
	"github.com/vivarium-go/vivarium/mq/internal/zksession"
	"github.com/vivarium-go/vivarium/zk"
)

const (
	// securityBytesMax bounds a znode with ACLs, some 6,000 of them, well within what ZooKeeper takes.
	securityBytesMax = 512 << 10
	// securityPathMax bounds a path that is built from names that a client gave.
	securityPathMax = 4 << 10
)

// UpdateACLs implements backend.Security.
func (a *Admin) UpdateACLs(ctx context.Context, r acl.Resource, change acl.Change) (removed []acl.Entry, _ backend.Outcome) {
	img := a.Image()
	known := img.ACLs.List(r)
	var next acl.List
	u := znodeUpdate{
		path: r.Path(), known: known.Value(), knownZxid: img.ACLZxid(r),
		change: func(data []byte) ([]byte, backend.Outcome) {
			list, _ := known.Read(data) // an unreadable value decodes as a denial, which can be deleted
			var gone []acl.Entry
			next, gone = list.Apply(change)
			if removed = append(removed, gone...); bytes.Equal(next.Value(), list.Value()) {
				return data, backend.Outcome{}
			}
			return next.Value(), backend.Outcome{}
		},
		shown: func(img *meta.Image) bool { return bytes.Equal(img.ACLs.List(r).Value(), next.Value()) },
	}
	u.notificationPrefix, u.notification = r.Announcement()
	out := a.update(ctx, &u)
	return removed, out
}

// UpdateClientConfig implements backend.Security.
func (a *Admin) UpdateClientConfig(ctx context.Context, e quota.Entity, change func(map[string]string) backend.Outcome) backend.Outcome {
	var next map[string]string
	return a.update(ctx, &znodeUpdate{
		path:               e.Path(),
		notificationPrefix: layout.ConfigChangePrefix,
		notification:       layout.EncodeConfigChange(layout.ConfigChange{EntityPath: strings.TrimPrefix(e.Path(), "/config/")}),
		change: func(data []byte) (_ []byte, out backend.Outcome) {
			var err error
			if next, err = layout.DecodeSecretConfig(data); err != nil {
				return nil, backend.Outcome{Code: kerr.UnknownServerError, Text: e.Path() + ": " + err.Error()}
			}
			if out = change(next); len(next) == 0 {
				return nil, out
			}
			return layout.EncodeConfig(next), out
		},
		shown: func(img *meta.Image) bool { return maps.Equal(img.ClientConfigs.Get(e), next) },
	})
}

// znodeUpdate is a conditional write of one znode, with Apache Kafka's change notification. A nil value deletes the
// znode.
type znodeUpdate struct {
	path               string
	notificationPrefix string
	notification       []byte
	change             func(data []byte) ([]byte, backend.Outcome)
	shown              func(*meta.Image) bool
	// known, if it is not nil, stands for the znode's value while that has the mzxid knownZxid.
	known     []byte
	knownZxid int64
}

// read returns the znode's value. It does not transfer a value that is known: a list of ACLs may be long.
func (u *znodeUpdate) read(ctx context.Context, c *zk.Client) ([]byte, zk.Stat, error) {
	if u.known != nil {
		if stat, err := c.Exists(ctx, u.path); err == nil && stat.Mzxid == u.knownZxid {
			return u.known, stat, nil
		}
	}
	return c.Get(ctx, u.path)
}

// update writes an update, which any broker may do, and waits until the image shows it.
func (a *Admin) update(ctx context.Context, u *znodeUpdate) backend.Outcome {
	if zk.ValidatePath(u.path) != nil || len(u.path) > securityPathMax {
		return backend.Outcome{Code: kerr.InvalidRequest, Text: fmt.Sprintf("the name cannot be kept in ZooKeeper: %.200q is no path, or too long", u.path)}
	}
	session := a.view.Session()
	if session == nil {
		return backend.Outcome{Code: kerr.NotController}
	}
	ctx, cancel := context.WithTimeout(ctx, zksession.CallTimeout)
	defer cancel()
	for {
		out, err := a.try(ctx, session, u)
		raced := errors.Is(err, zk.ErrBadVersion) || errors.Is(err, zk.ErrNodeExists) || errors.Is(err, zk.ErrNoNode) || errors.Is(err, zk.ErrNotEmpty)
		switch {
		case out.Code != kerr.None:
			return out
		case err == nil:
			a.awaitImage(ctx, u.shown)
			return out
		case ctx.Err() != nil || session.ZK.Err() != nil:
			return backend.Outcome{Code: kerr.RequestTimedOut, Text: err.Error()}
		case !raced && zksession.OutcomeOf(err) == layout.Refused:
			return backend.Outcome{Code: kerr.UnknownServerError, Text: err.Error()}
		}
		_ = retry.Sleep(ctx, zksession.RetryPause) // read again: this write, or another one, may have taken effect
	}
}

func (a *Admin) try(ctx context.Context, session *zksession.Session, u *znodeUpdate) (out backend.Outcome, err error) {
	c := session.ZK
	if err := c.Sync(ctx, "/"); err != nil { // or a stale value could make a revocation seem needless
		return out, err
	}
	data, stat, err := u.read(ctx, c)
	missing := errors.Is(err, zk.ErrNoNode)
	if err != nil && !missing {
		return out, err
	}
	next, out := u.change(data)
	var op zk.Op
	switch {
	case out.Code != kerr.None, bytes.Equal(next, data):
		return out, nil
	case len(next) > max(securityBytesMax, len(data)):
		return backend.Outcome{Code: kerr.PolicyViolation, Text: fmt.Sprintf("%s would have %d bytes, limit is %d", u.path, len(next), securityBytesMax)}, nil
	case missing:
		op = zksession.CreateOp(a.cfg, u.path, next, zk.Persistent)
	case next == nil && stat.NumChildren == 0:
		op = zk.DeleteOp(u.path, stat.Version)
	default:
		op = zk.SetOp(u.path, next, stat.Version)
	}
	write := []zk.Op{op, zksession.CreateOp(a.cfg, u.notificationPrefix, u.notification, zk.PersistentSequential)}
	results, err := session.Write(ctx, u.path, next, write...)
	if errors.Is(err, zk.ErrNoNode) {
		if err = zksession.EnsurePaths(ctx, a.cfg, c, path.Dir(u.path), path.Dir(u.notificationPrefix)); err == nil {
			results, err = session.Write(ctx, u.path, next, write...)
		}
	}
	if err == nil && (strings.HasSuffix(results[1].Path, "00") || strings.HasSuffix(results[1].Path, "50")) { // every 50th time, since it reads many notifications
		a.expireNotifications(ctx, c, path.Dir(u.notificationPrefix))
	}
	return out, err
}
