package crashtest

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/stacks"
)

// task is a goroutine that runs the test's code. The cluster's timers run for ever, so the bubble reports no deadlock
// if that code hangs. Every wait for a task therefore has a limit.
type task struct {
	goroutine string
	done      chan struct{}
}

func startTask(run func()) *task {
	id, done := make(chan string), make(chan struct{})
	go func() {
		defer close(done)
		id <- stacks.Current().ID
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
