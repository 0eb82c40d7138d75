package backend

// Watcher is told of a partition that it watches.
type Watcher interface {
	// Wake says that there may be more to read, Note that nothing but what is told with records has changed. Neither blocks.
	Wake()
	Note()
}

// InlineWatcher is a Watcher that can respond on its caller's goroutine: a follower's fetch session.
type InlineWatcher interface {
	Watcher
	// Serve is like Wake, but responds to a parked fetch before it returns. It may read logs, so the caller must hold no
	// lock. It never waits for a connection.
	Serve()
}

// Serve calls w.Serve if w is an InlineWatcher, and w.Wake otherwise.
func Serve(w Watcher) {
	if inline, ok := w.(InlineWatcher); ok {
		inline.Serve()
	} else {
		w.Wake()
	}
}

// Waiter is woken when a partition it watches may have more to read.
type Waiter struct{ c chan struct{} }

// NewWaiter returns a waiter that nobody has woken.
func NewWaiter() *Waiter { return &Waiter{c: make(chan struct{}, 1)} }

// Wake wakes the waiter. It never blocks.
func (w *Waiter) Wake() {
	select {
	case w.c <- struct{}{}:
	default:
	}
}

// Note implements Watcher.
func (w *Waiter) Note() {}

// Woken is received from when the waiter was woken.
func (w *Waiter) Woken() <-chan struct{} { return w.c }
