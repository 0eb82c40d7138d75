package loopstate

import (
	"context"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/goid"
)

// The context of Client.Go ends after the sessions and producers, which is too late for a leader's last write. So a
// recipe that runs the program's code in a session registers here, and Shutdown cancels it earlier.

// Session is a client of ZooKeeper.
type Session interface {
	Err() error
	Close() error
}

// Leader is a running call of LeaderSelector.Run or RunSessions.
type Leader struct {
	goroutine uint64
	stepDown  func()
	done      chan struct{}
	closeDone func() // may be called again

	mu            sync.Mutex
	callsShutdown bool
	sessions      []Session
}

type leaderKey struct{}

// leaderSet has the leaders of one function of Client.Go.
type leaderSet struct {
	mu          sync.Mutex
	steppedDown bool
	running     []*Leader
}

// Lead runs a recipe with a context that StepDown also ends, with the given cause. It reports whether that has
// happened. A recipe within another is not cancelled by itself, since it may be making the outer one's last write.
func Lead(ctx context.Context, cause error, recipe func(context.Context) error) (steppedDown bool, _ error) {
	s, ok := ctx.Value(key{}).(*State)
	if !ok || ctx.Value(leaderKey{}) != nil {
		return false, recipe(ctx)
	}

	leading, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	l := &Leader{goroutine: goid.Current(), stepDown: func() { cancel(cause) }, done: make(chan struct{})}
	l.closeDone = sync.OnceFunc(func() { close(l.done) })
	if !s.leaders.add(l) {
		return true, nil
	}
	defer s.leaders.remove(l)

	err := recipe(context.WithValue(leading, leaderKey{}, l))
	return context.Cause(leading) == cause, err
}

// add returns false after StepDown.
func (set *leaderSet) add(l *Leader) bool {
	set.mu.Lock()
	defer set.mu.Unlock()
	if !set.steppedDown {
		set.running = append(set.running, l)
	}
	return !set.steppedDown
}

func (set *leaderSet) remove(l *Leader) {
	set.mu.Lock()
	defer set.mu.Unlock()
	set.running = slices.DeleteFunc(set.running, func(other *Leader) bool { return other == l })
	l.closeDone()
}

// NoteSession records a session that the client has opened for a leader, if ctx is a leader's.
func NoteSession(ctx context.Context, session Session) {
	l, ok := ctx.Value(leaderKey{}).(*Leader)
	if !ok {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sessions = slices.DeleteFunc(l.sessions, func(s Session) bool { return s.Err() != nil })
	l.sessions = append(l.sessions, session)
}

// NoteShutdownCall reports whether one of the function's leaders is calling Shutdown, on the given goroutine or with
// the given context. No Shutdown waits for that leader afterwards.
func (s *State) NoteShutdownCall(ctx context.Context, goroutine uint64) (byLeader bool) {
	s.leaders.mu.Lock()
	defer s.leaders.mu.Unlock()
	for _, l := range s.leaders.running {
		if l.goroutine == goroutine || ctx.Value(leaderKey{}) == l {
			l.mu.Lock()
			l.callsShutdown = l.callsShutdown || l.goroutine == goroutine // from another goroutine, it may still be working
			l.mu.Unlock()
			l.closeDone()
			return true
		}
	}
	return false
}

// IsLeaders reports whether ctx derives from the context of a leader.
func IsLeaders(ctx context.Context) bool { return ctx.Value(leaderKey{}) != nil }

// StopHasBegun reports whether ctx comes from Client.Go, and the client's Shutdown has begun.
func StopHasBegun(ctx context.Context) bool {
	s, ok := ctx.Value(key{}).(*State)
	return ok && s.untilShutdown.Err() != nil
}

// StepDown cancels the function's leaders and returns them. Later ones do not start.
func (s *State) StepDown() []*Leader {
	s.leaders.mu.Lock()
	defer s.leaders.mu.Unlock()
	s.leaders.steppedDown = true
	for _, l := range s.leaders.running {
		l.stepDown()
	}
	return slices.Clone(s.leaders.running)
}

// Done is closed when the leader has returned, or has called Shutdown.
func (l *Leader) Done() <-chan struct{} { return l.done }

// BlockedSessions returns the sessions that the leader cannot close because it waits in Shutdown.
func (l *Leader) BlockedSessions() []Session {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.callsShutdown {
		return nil
	}
	return slices.Clone(l.sessions)
}
