package inject

import (
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/stacks"
)

// watchStuck runs stuck in a bubble, and looks at that until it is reported and fatalChecks times more.
func watchStuck(t *testing.T, crashTest bool, stuck, release func(), want string) (said, hungTest string) {
	var w watchdog
	var out strings.Builder
	var looking sync.WaitGroup
	looking.Go(func() {
		defer release()
		for !strings.Contains(out.String(), want) {
			out.Reset()
			w.check(&out)
			runtime.Gosched()
		}
		for range fatalChecks {
			hungTest = w.check(new(strings.Builder))
			runtime.GC()
		}
	})
	synctest.Test(t, func(t *testing.T) {
		w.watch(&bubble{id: stacks.Current().Bubble, test: t.Name(), crashTest: crashTest})
		w.watch(&bubble{id: stacks.Current().Bubble, test: t.Name()}) // its servers start
		stuck()
	})
	looking.Wait()

	said = out.String()
	w.check(&out)
	w.check(&out)
	require.Empty(t, w.watched)
	require.Equal(t, said, out.String())
	return said, hungTest
}

func TestBubbleThatWaitsForAMutex(t *testing.T) {
	var mu sync.Mutex
	mu.Lock()
	said, hungTest := watchStuck(t, true, mu.Lock, mu.Unlock, "waits for a mutex. Do not")
	require.Regexp(t, `(?s)^TestBubbleThatWaitsForAMutex: virtual time stands still.*\[sync.Mutex.Lock\].*standstill_test.go.*Config.RealTime`, said)
	require.Equal(t, t.Name(), hungTest)
}

func TestBubbleThatWaitsForAnOuterChannel(t *testing.T) {
	outer := make(chan struct{})
	_, hungTest := watchStuck(t, true, func() { <-outer }, func() { close(outer) }, "from outside the bubble")
	require.Equal(t, t.Name(), hungTest)
}

func TestUsersBubbleIsReportedButNotEnded(t *testing.T) {
	var mu sync.Mutex
	mu.Lock()
	_, hungTest := watchStuck(t, false, mu.Lock, mu.Unlock, "waits for a mutex")
	require.Empty(t, hungTest)
}

func TestBubbleMayWaitForAnotherTest(t *testing.T) {
	var mu sync.Mutex
	var other sync.WaitGroup
	locked, release := make(chan struct{}), make(chan struct{})
	other.Go(func() {
		t.Run("slow", func(*testing.T) {
			mu.Lock()
			defer mu.Unlock()
			close(locked)
			<-release
		})
	})
	<-locked
	_, hungTest := watchStuck(t, true, mu.Lock, func() { close(release) }, "waits for a mutex")
	other.Wait()
	require.Empty(t, hungTest)
}

func TestBusyBubbleIsReportedButNotEnded(t *testing.T) {
	var released atomic.Bool
	spin := func() {
		for !released.Load() {
			runtime.Gosched()
		}
	}
	_, hungTest := watchStuck(t, true, spin, func() { released.Store(true) }, "keeps running")
	require.Empty(t, hungTest)
}

func TestOnlyAMutexOfFranzGoNeedsItsTag(t *testing.T) {
	const (
		lock  = "sync.(*RWMutex).RLock(...)\n\tsync/rwmutex.go:74\n"
		user  = "shop.onRevoked()\n\tshop/billing.go:12\n"
		franz = "github.com/twmb/franz-go/pkg/kgo.(*Client).CommitOffsetsSync()\n\tkgo/consumer_group.go:1\n"
	)
	require.Contains(t, diagnose(stacks.Goroutine{State: "sync.RWMutex.RLock", Frames: lock + franz + user}), "1.21 or newer, and go test -tags synctests")
	require.NotContains(t, diagnose(stacks.Goroutine{State: "sync.RWMutex.RLock", Frames: lock + user + franz}), "synctests")
}
