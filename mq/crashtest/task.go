package crashtest

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/goid"
	"github.com/vivarium-go/vivarium/internal/testtools/stacks"
)

// task is a goroutine that runs the test's code. The cluster's timers run for ever, so testing/synctest reports no
// deadlock if that code hangs. Every wait for a task therefore has a limit.
type task struct {
	goroutine uint64
	done      chan struct{}
}

func startTask(run func()) *task {
	id, done := make(chan uint64), make(chan struct{})
	go func() {
		defer close(done)
		id <- goid.Current()
		run()
	}()
	return &task{goroutine: <-id, done: done}
}

// wait reports whether the task ends within the limit.
func (t *task) wait(limit time.Duration) bool {
	select {
	case <-t.done:
		return true
	case <-time.After(limit):
		return false
	}
}

// stack shows where the task is.
func (t *task) stack() string {
	for _, g := range stacks.All() {
		if g.ID == t.goroutine {
			return g.String()
		}
	}
	return "its goroutine has just ended"
}
