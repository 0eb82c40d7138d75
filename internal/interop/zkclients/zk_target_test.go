package zkclients

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// flow is one story, told to any target.
type flow struct {
	name string
	run  func(t *testing.T, tg *harness.ZKTarget)
}

// runFlows tells all flows, one after the other, to one target.
func runFlows(t *testing.T, tg *harness.ZKTarget, flows []flow) {
	for _, f := range flows {
		t.Run(f.name, func(t *testing.T) { f.run(t, tg) })
	}
}

// recorder collects events.
type recorder struct {
	ch chan zk.Event
}

func newRecorder() *recorder { return &recorder{make(chan zk.Event, 10_000)} }

func (r *recorder) watch() zk.ReadOption { return zk.Watch(r.fn) }
func (r *recorder) fn(ev zk.Event)       { r.ch <- ev }

// next is the next event.
func (r *recorder) next(t testing.TB) zk.Event {
	t.Helper()
	select {
	case ev := <-r.ch:
		return ev
	case <-time.After(20 * time.Second):
		t.Fatal("no event")
		panic("unreachable")
	}
}

// want checks the next events, in their String form.
func (r *recorder) want(t testing.TB, events ...string) {
	t.Helper()
	for _, want := range events {
		require.Equal(t, want, r.next(t).String())
	}
}

// none checks that no event has come; since calls return after the events that
// precede their replies, a sync before it makes that certain.
func (r *recorder) none(t testing.TB, cl *zk.Client) {
	t.Helper()
	require.NoError(t, cl.Sync(harness.Context(t), "/"))
	select {
	case ev := <-r.ch:
		t.Fatalf("event %v, want none", ev)
	default:
	}
}
