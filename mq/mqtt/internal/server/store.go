package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
	"github.com/vivarium-go/vivarium/zk"
)

// The directories under the root znode. mq/mqtt/DESIGN.md has their formats.
const (
	clientsDir  = "clients"  // an ephemeral for each connected client
	fencesDir   = "fences"   // ephemerals that are part of the sessions' locks
	sessionsDir = "sessions" // the stored sessions
	progressDir = "progress" // the offsets and packets in flight of large sessions
	sharesDir   = "shares"   // the shared subscriptions
	routesDir   = "routes"   // where each Kafka topic ended when a gateway first read it
)

// errUnreadable wraps the failure to decode a session, which a later release may have written.
var errUnreadable = errors.New("the stored session cannot be read")

// store reads and writes the znodes that all gateways share.
type store struct {
	gateway.Znodes
	limitExpiry func(seconds uint32) uint32
	// seen is called for each session that is read or written, with the size of its znode. state is nil if the session
	// does not exist.
	seen func(name string, state *session.State, bytes int)
}

// session returns a stored session, or nil if there is none. The current SessionExpiryMax applies to it.
func (s *store) session(ctx context.Context, name string) (*session.State, error) {
	state, bytes, err := s.readSession(ctx, name)
	if err != nil {
		return nil, err
	}
	if state != nil {
		state.Expiry = s.limitExpiry(state.Expiry)
	}
	s.seen(name, state, bytes)
	return state, nil
}

// readSession returns a session as it is stored, with the size of its znode, or nil if there is none.
func (s *store) readSession(ctx context.Context, name string) (_ *session.State, bytes int, _ error) {
	state, bytes, err := s.readState(ctx, s.Path(sessionsDir, name))
	if err != nil {
		return nil, 0, err
	}

	// A large session keeps its often-changing part in a second znode, so that saving it stays cheap.
	if state != nil && state.Progress != "" {
		progress, _, err := s.readState(ctx, s.Path(progressDir, state.Progress))
		if err != nil {
			return nil, 0, err
		}
		state.Join(progress)
	}
	return state, bytes, nil
}

// readState returns the state in a znode with its size, or nil if there is no such znode.
func (s *store) readState(ctx context.Context, path string) (_ *session.State, bytes int, _ error) {
	result, err := s.Do(ctx, zk.GetOp(path))
	if err != nil {
		return nil, 0, gateway.Ignore(err, zk.ErrNoNode)
	}
	state, err := session.Decode(result.Data)
	if err != nil {
		return nil, 0, fmt.Errorf("%w: %s: %w", errUnreadable, path, err)
	}
	return state, len(result.Data), nil
}

// storedSizes has the size of each stored session, as this gateway has last seen it. It is safe for concurrent use.
type storedSizes struct {
	mu     sync.Mutex
	byName map[string]int
	sum    int
}

// set notes the size of a session, which is 0 if it has ended.
func (s *storedSizes) set(name string, bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byName == nil {
		s.byName = map[string]int{}
	}

	s.sum += bytes - s.byName[name]
	s.byName[name] = bytes
	if bytes == 0 {
		delete(s.byName, name)
	}
}

func (s *storedSizes) names() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.byName))
}

func (s *storedSizes) counts() (sessions, bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.byName), s.sum
}

// checkStoredBytes refuses to store more while the stored sessions are at their limit.
func (c *conn) checkStoredBytes() error {
	if _, bytes := c.b.stored.counts(); bytes >= c.b.g.memory.stored {
		return c.b.g.reachedMemory(c.info.User, "stored sessions", "cure", sessionsCure)
	}
	return nil
}
