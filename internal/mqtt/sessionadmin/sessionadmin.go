// Package sessionadmin lists and deletes the sessions that MQTT gateways have stored, for the command and the console.
// It works on the znodes that mq/mqtt/DESIGN.md describes, and needs no running gateway.
package sessionadmin

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/zk"
)

// Below /NAME, the gateways' Config.Name, a session has these znodes: sessions/ID holds its state as JSON, the
// ephemeral clients/ID exists while its client is connected, and shares/FILTER/ID makes it a member of a shared
// subscription.

// batchSize is how many sessions are read or deleted at a time. Each may take a megabyte.
const batchSize = 32

// ZnodeName returns the name of the znodes for a client id or a shared subscription. It differs for different ids.
func ZnodeName(id string) string {
	name := url.QueryEscape(id)
	if len(name) > 100 || strings.Trim(name, ".") == "" { // "", "." and ".." are not valid names of znodes
		return fmt.Sprintf("%.32s=%x", name, sha256.Sum256([]byte(id))) // no escaped id has a =
	}
	return name
}

// Session describes a stored session.
type Session struct {
	ID   string `json:"id"`
	User string `json:"user"` // empty without a login; a long name is cut, and ends in a checksum
	// Left is when the client has disconnected. It is zero while the client is connected, or its gateway has just died.
	Left          time.Time `json:"left,omitzero"`
	Subscriptions int       `json:"subscriptions"`
	Bytes         int       `json:"bytes"`

	znode   string
	version int32
	owner   string   // the ZnodeName of its user
	shares  []string // the znodes of its shared subscriptions
}

// Selection selects the sessions that meet all its conditions. The zero value selects all.
type Selection struct {
	ID     string
	Prefix string // of the id
	User   string
	// LeftBefore selects the sessions whose clients have been away since before then.
	LeftBefore time.Time
}

func (s Selection) selects(stored Session) bool {
	ofUser := s.User == "" || stored.owner == ZnodeName(s.User)
	awayLongEnough := s.LeftBefore.IsZero() || (!stored.Left.IsZero() && stored.Left.Before(s.LeftBefore))
	return ofUser && awayLongEnough && strings.HasPrefix(stored.ID, s.Prefix)
}

// Store gives access to the sessions of the gateways that share a Config.Name.
type Store struct {
	Client *zk.Client
	Name   string // the gateways' Config.Name
}

func (s Store) path(names ...string) string { return "/" + s.Name + "/" + strings.Join(names, "/") }

// List returns the first selected sessions, in the order of their znodes, and how many others it has not looked at
// because of the limit. It returns zk.ErrNoNode if no gateway with that name has run.
func (s Store) List(ctx context.Context, selection Selection, limit int) (sessions []Session, more int, _ error) {
	names, _, err := s.Client.Children(ctx, s.path("sessions"))
	if err != nil {
		return nil, 0, err
	}
	only := ZnodeName(selection.ID)
	prefix := url.QueryEscape(selection.Prefix)
	names = slices.DeleteFunc(names, func(name string) bool {
		if selection.ID != "" {
			return name != only
		}
		return !strings.HasPrefix(name, prefix) && !strings.Contains(name, "=") // a hashed name may hide the prefix
	})
	slices.Sort(names)

	for len(names) > 0 && len(sessions) < limit {
		n := min(len(names), batchSize, limit-len(sessions))
		batch, err := s.read(ctx, names[:n])
		if err != nil {
			return nil, 0, err
		}
		for _, stored := range batch {
			if selection.selects(stored) {
				sessions = append(sessions, stored)
			}
		}
		names = names[n:]
	}
	return sessions, len(names), nil
}

// read returns the sessions in some znodes, without those that have just ended.
func (s Store) read(ctx context.Context, names []string) ([]Session, error) {
	sessions := make([]Session, len(names))
	var reads errgroup.Group
	for i, name := range names {
		reads.Go(func() error {
			data, stat, err := s.Client.Get(ctx, s.path("sessions", name))
			if errors.Is(err, zk.ErrNoNode) {
				return nil
			}
			sessions[i] = describe(name, data, stat.Version)
			return err
		})
	}
	err := reads.Wait()
	return slices.DeleteFunc(sessions, func(stored Session) bool { return stored.znode == "" }), err
}

// describe reads as much of a session as it can, so that a damaged one can be listed and deleted too.
func describe(znode string, data []byte, version int32) Session {
	var state struct {
		ID, Owner     string
		Left          int64
		Subscriptions []struct{ Filter string }
	}
	state.ID = unescape(znode)
	_ = json.Unmarshal(data, &state)

	s := Session{ID: state.ID, Subscriptions: len(state.Subscriptions), Bytes: len(data), znode: znode, version: version, owner: state.Owner}
	if state.Owner != ZnodeName("") {
		s.User = unescape(state.Owner)
	}
	if state.Left != 0 {
		s.Left = time.UnixMilli(state.Left)
	}
	for _, sub := range state.Subscriptions {
		if group, _ := filter.SplitShared(sub.Filter); group != "" {
			s.shares = append(s.shares, ZnodeName(sub.Filter))
		}
	}
	return s
}

func unescape(name string) string {
	text, _ := url.QueryUnescape(name) // fails for a name that was cut within an escape
	return cmp.Or(text, name)
}

// Delete deletes the selected sessions, with their unsent wills. It keeps a session whose client is connected, or has
// connected during the call. After an error the counts tell what it has done so far.
func (s Store) Delete(ctx context.Context, selection Selection) (deleted, kept int, _ error) {
	sessions, _, err := s.List(ctx, selection, math.MaxInt)
	if err != nil {
		return 0, 0, err
	}

	var gone, inUse atomic.Int64
	deletions, ctx := errgroup.WithContext(ctx)
	deletions.SetLimit(batchSize)
	for _, stored := range sessions {
		deletions.Go(func() error {
			switch err := s.delete(ctx, stored); {
			case err == nil:
				gone.Add(1)
			case errors.Is(err, zk.ErrNodeExists), errors.Is(err, zk.ErrBadVersion): // connected, or saved again since List
				inUse.Add(1)
			case !errors.Is(err, zk.ErrNoNode): // otherwise a gateway has ended it
				return err
			}
			return nil
		})
	}
	err = deletions.Wait()
	return int(gone.Load()), int(inUse.Load()), err
}

// delete deletes one session. The same multi creates and deletes the client's znode. That fails if the client is
// connected, and otherwise makes all gateways notice the deletion.
func (s Store) delete(ctx context.Context, stored Session) error {
	client := s.path("clients", stored.znode)
	ops := []zk.Op{
		zk.CreateOp(client, nil, zk.Ephemeral),
		zk.DeleteOp(s.path("sessions", stored.znode), stored.version),
		zk.DeleteOp(client, zk.AnyVersion),
	}
	for _, share := range stored.shares {
		membership := s.path("shares", share, stored.znode)
		_, err := s.Client.Exists(ctx, membership)
		if errors.Is(err, zk.ErrNoNode) {
			continue
		}
		if err != nil {
			return err
		}
		ops = append(ops, zk.DeleteOp(membership, zk.AnyVersion))
	}
	_, err := s.Client.Multi(ctx, ops...)
	return err
}
