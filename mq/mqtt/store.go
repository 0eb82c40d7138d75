package mqtt

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
	"github.com/vivarium-go/vivarium/zk"
)

// The directories under the root znode. DESIGN.md has their formats.
const (
	clientsDir   = "clients"
	fencesDir    = "fences"
	sessionsDir  = "sessions"
	sharesDir    = "shares"
	routesDir    = "routes"
	narrowDir    = "narrow"
	unguardedDir = "unguarded"
)

// handoverWait is how long a connection waits for the one with its client id to save the session and leave.
const handoverWait = time.Second

// errUnreadable wraps the failure to decode a session, which a later release may have written.
var errUnreadable = errors.New("the stored session cannot be read")

// store is the gateways' znodes.
type store struct {
	zk     *zk.Client
	root   string
	wanted []zk.ACL    // Config.ACL
	open   atomic.Bool // new znodes are open to all, whatever is wanted
}

// znodeName returns the name of the znodes for a client id or a shared subscription. It differs for different ids.
func znodeName(id string) string {
	name := url.QueryEscape(id)
	if len(name) > 100 || strings.Trim(name, ".") == "" {
		return fmt.Sprintf("%.32s=%x", name, sha256.Sum256([]byte(id))) // no escaped id has a =
	}
	return name
}

func (s *store) path(names ...string) string { return s.root + "/" + strings.Join(names, "/") }

// again repeats an idempotent operation until the ensemble has responded to it, or ctx ends.
func again(ctx context.Context, op func() error) error {
	for failures := 1; ; failures++ {
		err := op()
		if err == nil || ignore(err, zk.ErrConnectionLoss, zk.ErrOperationTimeout, zk.ErrRequestTimeout, zk.ErrThrottled, zk.ErrSessionMoved) != nil {
			return err
		}
		if retry.Sleep(ctx, backoff.Delay(failures)) != nil {
			return err
		}
	}
}

// do executes an idempotent operation.
func (s *store) do(ctx context.Context, op zk.Op) (result zk.OpResult, err error) {
	err = again(ctx, func() error {
		result, err = s.zk.Do(ctx, op)
		return err
	})
	return result, err
}

func (s *store) children(ctx context.Context, dir string) ([]string, error) {
	result, err := s.do(ctx, zk.ChildrenOp(s.path(dir)))
	return result.Children, err
}

func (s *store) count(ctx context.Context, dir string) (int, error) {
	result, err := s.do(ctx, zk.ExistsOp(s.path(dir)))
	return int(result.Stat.NumChildren), err
}

// session returns a stored session, or nil if there is none.
func (s *store) session(ctx context.Context, name string) (*session.State, error) {
	result, err := s.do(ctx, zk.GetOp(s.path(sessionsDir, name)))
	if err != nil {
		return nil, ignore(err, zk.ErrNoNode)
	}
	state, err := session.Decode(result.Data)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", errUnreadable, s.path(sessionsDir, name), err)
	}
	return state, nil
}

// holder is the data of a client's znode. A sweeper's has version 0.
type holder struct {
	ClientInfo
	Fence string `json:"fence"`
	Owner string `json:"owner,omitempty"` // as in session.State
}

// lock is the right to change one session. It is two ephemeral znodes that come and go together. The client's znode
// excludes others. The fence has a name that is never used again, and every write checks it, so a holder that has been
// replaced can change nothing.
type lock struct {
	s           *store
	name, fence string
	owner       string // as in session.State
	held        atomic.Bool
	stored      bool // whether the session's znode exists, as far as the holder knows
}

func (s *store) newLock(name string) *lock { return &lock{s: s, name: name, fence: rand.Text()} }

// creation returns the operations that create the lock's znodes.
func (l *lock) creation(info ClientInfo) []zk.Op {
	info.User = fmt.Sprintf("%.256s", info.User)
	data, _ := json.Marshal(holder{info, l.fence, l.owner}) // fails only beyond the year 9999
	return []zk.Op{
		zk.CreateOp(l.s.path(fencesDir, l.fence), nil, zk.Ephemeral, l.s.acl()...),
		zk.CreateOp(l.s.path(clientsDir, l.name), data, zk.Ephemeral, l.s.acl()...),
	}
}

// try takes the lock if it is free. After an error the caller must release it.
func (l *lock) try(ctx context.Context, info ClientInfo) (bool, error) {
	err := again(ctx, func() error {
		results, err := l.s.zk.Multi(ctx, l.creation(info)...)
		if len(results) > 0 && errors.Is(results[0].Err, zk.ErrNodeExists) { // an earlier attempt has succeeded
			return nil
		}
		return err
	})
	l.held.Store(err == nil)
	return err == nil, ignore(err, zk.ErrNodeExists)
}

// take takes the lock from whoever has it. After an error the caller must release it.
func (l *lock) take(ctx context.Context, info ClientInfo) error {
	for {
		if taken, err := l.try(ctx, info); taken || err != nil {
			return err
		}
		if err := again(ctx, func() error { return l.dislodge(ctx, info) }); ignore(err, zk.ErrNoNode) != nil {
			return err
		}
	}
}

// checkOwner refuses the connection or the session of another user.
func (l *lock) checkOwner(owner string) error {
	if owner != "" && l.owner != "" && owner != l.owner {
		return refusal(packet.NotAuthorized, "the client id belongs to another user")
	}
	return nil
}

// dislodge asks the holder to leave, and replaces it if it does not. That is one step, or the sweeper of a gateway that
// cannot reach the brokers could get in between again and again.
func (l *lock) dislodge(ctx context.Context, info ClientInfo) error {
	path, gone := l.s.path(clientsDir, l.name), make(chan struct{}, 1)
	data, stat, err := l.s.zk.Get(ctx, path, zk.Watch(func(zk.Event) { wake.Up(gone) }))
	if err != nil {
		return err
	}
	var other holder
	if json.Unmarshal(data, &other) != nil || other.Fence == "" {
		return fmt.Errorf("znode %s names no fence", path)
	}
	if err := l.checkOwner(other.Owner); err != nil || other.Fence == l.fence { // an earlier attempt has succeeded
		return err
	}
	fence := l.s.path(fencesDir, other.Fence)
	if _, err := l.s.zk.Set(ctx, fence, nil, zk.AnyVersion); errors.Is(err, zk.ErrNoNode) {
		if now, err := l.s.zk.Exists(ctx, path); err != nil || now.Czxid != stat.Czxid {
			return err
		}
		return l.s.zk.Delete(ctx, path, zk.AnyVersion) // a person has deleted the fence alone
	} else if err != nil {
		return err
	}
	timer := time.NewTimer(handoverWait)
	defer timer.Stop()
	select {
	case <-gone:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-timer.C:
	}
	removal := []zk.Op{zk.DeleteOp(fence, zk.AnyVersion), zk.DeleteOp(path, zk.AnyVersion)}
	_, err = l.s.zk.Multi(ctx, append(removal, l.creation(info)...)...)
	return err
}

// release frees the lock, unless another has taken it.
func (l *lock) release(ctx context.Context) error {
	fence := zk.DeleteOp(l.s.path(fencesDir, l.fence), zk.AnyVersion)
	return again(ctx, func() error {
		results, err := l.s.zk.Multi(ctx, fence, zk.DeleteOp(l.s.path(clientsDir, l.name), zk.AnyVersion))
		if len(results) == 2 && errors.Is(results[1].Err, zk.ErrNoNode) { // a person has deleted the client's znode alone
			_, err = l.s.zk.Do(ctx, fence)
		}
		return ignore(err, zk.ErrNoNode)
	})
}

// do executes an idempotent write if the lock is still held, and otherwise returns errTakenOver.
func (l *lock) do(ctx context.Context, op zk.Op) error {
	return again(ctx, func() error {
		results, err := l.s.zk.Multi(ctx, zk.CheckOp(l.s.path(fencesDir, l.fence), zk.AnyVersion), op)
		if len(results) > 0 && errors.Is(results[0].Err, zk.ErrNoNode) {
			return errTakenOver
		}
		return err
	})
}

// load returns the stored session, or nil if there is none.
func (l *lock) load(ctx context.Context) (*session.State, error) {
	state, err := l.s.session(ctx, l.name)
	l.stored = state != nil || errors.Is(err, errUnreadable)
	return state, err
}

func (l *lock) save(ctx context.Context, state *session.State) error {
	path, data := l.s.path(sessionsDir, l.name), state.Encode()
	for {
		op := zk.SetOp(path, data, zk.AnyVersion)
		if !l.stored {
			op = zk.CreateOp(path, data, zk.Persistent, l.s.acl()...)
		}
		switch err := l.do(ctx, op); {
		case l.stored && errors.Is(err, zk.ErrNoNode):
			l.stored = false
		case !l.stored && errors.Is(err, zk.ErrNodeExists):
			l.stored = true
		default:
			l.stored = true // or may be
			return err
		}
	}
}

func (l *lock) deleteSession(ctx context.Context) error {
	if !l.stored {
		return nil
	}
	err := ignore(l.do(ctx, zk.DeleteOp(l.s.path(sessionsDir, l.name), zk.AnyVersion)), zk.ErrNoNode)
	l.stored = err != nil
	return err
}
