package faults

import (
	"context"
	"errors"
	"fmt"
	"net"
	"testing"
	"time"

	gozk "github.com/go-zookeeper/zk"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// keeper is a client that lives as long as the load does, with a session, an
// ephemeral, and a register that nobody else sets: each write asks for the version
// that the one before it made, so that one which is lost or done twice shows.
type keeper struct {
	path    string
	set     func(value string, version int32) (now int32, err error)
	get     func() (value string, version int32, err error)
	lost    func(error) bool // the answer was lost with the connection: what it says of a write is that its outcome is unknown
	session func() int64
	close   func()

	began, born    int64 // the session, and the zxid of its ephemeral
	value          string
	version        int32
	tried, unknown int
}

// write sets the register, and finds out what became of it where the answer was lost.
func (k *keeper) write() error {
	k.tried++
	next := fmt.Sprint(k.tried)
	version, err := k.set(next, k.version)
	if err == nil && version != k.version+1 {
		return fmt.Errorf("%s: version %d was made of %d", k.path, version, k.version)
	}
	if err == nil {
		k.value, k.version = next, version
		return nil
	}
	if !k.lost(err) {
		return fmt.Errorf("%s: write %s at version %d: %w", k.path, next, k.version, err)
	}
	k.unknown++
	value, version, err := k.get()
	for err != nil && k.lost(err) {
		value, version, err = k.get()
	}
	switch {
	case err != nil:
		return fmt.Errorf("%s: read: %w", k.path, err)
	case value == next && version == k.version+1:
		k.value, k.version = value, version
	case value != k.value || version != k.version:
		return fmt.Errorf("%s: %q at version %d after %q at %d, and %s of unknown outcome", k.path, value, version, k.value, k.version, next)
	}
	return nil
}

// check asks one server whether all is there that the keeper has.
func (k *keeper) check(ctx context.Context, cl *zk.Client) error {
	if err := cl.Sync(ctx, "/"); err != nil {
		return err
	}
	value, stat, err := cl.Get(ctx, k.path)
	if err != nil {
		return err
	}
	if string(value) != k.value || stat.Version != k.version {
		return fmt.Errorf("%s: %q at version %d, not %q at %d", k.path, value, stat.Version, k.value, k.version)
	}
	live, err := cl.Exists(ctx, k.path+"-live")
	if err != nil {
		return fmt.Errorf("the ephemeral of session %#x: %w", k.began, err)
	}
	if now := k.session(); now != k.began || live.EphemeralOwner != k.began || live.Czxid != k.born {
		return fmt.Errorf("%s-live: of session %#x since %#x, its client has %#x: not session %#x since %#x", k.path, live.EphemeralOwner, live.Czxid, now, k.began, k.born)
	}
	return nil
}

const keeperSession = 10 * time.Second

// keepByOurs is a keeper on zk.Client.
func keepByOurs(t *testing.T, addrs []string) *keeper {
	cl, err := zk.Connect(harness.Context(t), zk.ClientConfig{Servers: addrs, SessionTimeout: keeperSession})
	require.NoError(t, err)
	t.Cleanup(func() { cl.Close() })
	k := &keeper{path: "/kept-by-ours", began: cl.SessionID(), session: cl.SessionID, close: func() { cl.Close() }}
	k.lost = func(err error) bool { return errors.Is(err, zk.ErrConnectionLoss) }
	k.set = func(value string, version int32) (int32, error) {
		stat, err := cl.Set(t.Context(), k.path, []byte(value), version)
		return stat.Version, err
	}
	k.get = func() (string, int32, error) {
		value, stat, err := cl.Get(t.Context(), k.path)
		return string(value), stat.Version, err
	}
	_, err = cl.Create(t.Context(), k.path, nil, zk.Persistent)
	require.NoError(t, err)
	live, err := cl.Do(t.Context(), zk.CreateOp(k.path+"-live", nil, zk.Ephemeral))
	require.NoError(t, err)
	k.born = live.Zxid
	return k
}

// keepByGoZookeeper is a keeper on the client that Go programs use.
func keepByGoZookeeper(t *testing.T, addrs []string) *keeper {
	c, _, root := harness.GoConnect(t, &harness.ZKTarget{Servers: addrs}, nil, keeperSession)
	k := &keeper{path: root + "/kept", began: c.SessionID(), session: c.SessionID, close: c.Close}
	k.lost = func(err error) bool {
		if t.Context().Err() != nil {
			return false // a client that was closed says ErrConnectionClosed, too
		}
		_, unsent := errors.AsType[*net.OpError](err) // go-zookeeper passes on the error of a failed write
		return unsent || errors.Is(err, gozk.ErrConnectionClosed) || errors.Is(err, gozk.ErrNoServer)
	}
	k.set = func(value string, version int32) (int32, error) {
		stat, err := c.Set(k.path, []byte(value), version)
		if err != nil {
			return 0, err
		}
		return stat.Version, nil
	}
	k.get = func() (string, int32, error) {
		value, stat, err := c.Get(k.path)
		if err != nil {
			return "", 0, err
		}
		return string(value), stat.Version, nil
	}
	_, err := c.Create(k.path, nil, 0, harness.GoOpen)
	require.NoError(t, err)
	_, err = c.Create(k.path+"-live", nil, gozk.FlagEphemeral, harness.GoOpen)
	require.NoError(t, err)
	_, stat, err := c.Exists(k.path + "-live")
	require.NoError(t, err)
	k.born = stat.Czxid
	return k
}

// TestKeeper shows a keeper registers that keep what they acknowledge, and such as do not.
func TestKeeper(t *testing.T) {
	errLost, errRefused := errors.New("lost"), errors.New("refused")
	for name, c := range map[string]struct {
		answers []error // to writes
		done    []int   // how often each is
		wrong   string
	}{
		"all is well":                 {answers: []error{nil, errLost, errLost, nil}, done: []int{1, 1, 0, 1}},
		"an acknowledged one is lost": {answers: []error{nil, nil}, done: []int{0, 1}, wrong: "refused"},
		"done twice":                  {answers: []error{nil, nil}, done: []int{2, 1}, wrong: "refused"},
		"done twice, answer lost":     {answers: []error{errLost}, done: []int{2}, wrong: "unknown outcome"},
		"an error":                    {answers: []error{errRefused}, done: []int{0}, wrong: "refused"},
	} {
		t.Run(name, func(t *testing.T) {
			var value string
			var version int32
			n := 0
			k := &keeper{
				lost: func(err error) bool { return errors.Is(err, errLost) },
				get:  func() (string, int32, error) { return value, version, nil },
				set: func(next string, expect int32) (int32, error) {
					if expect != version {
						return 0, errRefused
					}
					if c.done[n] > 0 {
						value, version = next, version+int32(c.done[n])
					}
					n++
					return expect + 1, c.answers[n-1]
				},
			}
			var err error
			for range c.answers {
				err = errors.Join(err, k.write())
			}
			if c.wrong == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, c.wrong)
		})
	}
}

// TestKeeperCheck has a keeper miss what somebody else has taken from it.
func TestKeeperCheck(t *testing.T) {
	tg := harness.StartOurZK(t, 1, false)
	cl := harness.ConnectTo(t, tg.Servers...)
	k := keepByOurs(t, tg.Servers)
	require.NoError(t, k.write())
	require.NoError(t, k.check(t.Context(), cl))

	_, err := cl.Set(t.Context(), k.path, []byte(k.value), zk.AnyVersion)
	require.NoError(t, err)
	require.ErrorContains(t, k.check(t.Context(), cl), "at version 2, not")
	k.version++
	require.NoError(t, k.check(t.Context(), cl))

	require.NoError(t, cl.Delete(t.Context(), k.path+"-live", zk.AnyVersion))
	require.ErrorIs(t, k.check(t.Context(), cl), zk.ErrNoNode)
	_, err = cl.Create(t.Context(), k.path+"-live", nil, zk.Ephemeral)
	require.NoError(t, err)
	require.ErrorContains(t, k.check(t.Context(), cl), "not session")
}
