package mq

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
)

// answersMax bounds the answers to one question that wait to be yielded.
const answersMax = 10_000

// askers are the callers that wait for answers, by the ids of their questions. The zero value has none.
type askers struct {
	ids     atomic.Uint64
	mu      sync.Mutex
	waiting map[uint64]*asker
}

// asker waits for the answers to one question.
type asker struct {
	id      uint64
	wake    chan struct{}
	answers []*Message
	err     error
}

func newAsker() *asker { return &asker{wake: make(chan struct{}, 1)} }

// expect returns the id for an asker's question, which is not 0.
func (a *askers) expect(w *asker) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waiting == nil {
		a.waiting = map[uint64]*asker{}
	}
	w.id = a.ids.Add(1)
	a.waiting[w.id] = w
	return w.id
}

func (a *askers) forget(w *asker) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.waiting, w.id)
}

// await yields answers until it is told an error, which it returns, or until the loop is left or ctx ends.
func (a *askers) await(ctx context.Context, w *asker, yield func(*Message, error) bool) (err error) {
	for err == nil {
		select {
		case <-w.wake:
		case <-ctx.Done():
			return nil
		}
		a.mu.Lock()
		answers := w.answers
		w.answers, err = nil, w.err
		a.mu.Unlock()
		for _, m := range answers {
			if !yield(m, nil) {
				return nil
			}
		}
	}
	return err
}

// tell gives an answer or an error to the caller that waits for it, if one still does.
func (a *askers) tell(id uint64, answer *Message, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	w := a.waiting[id]
	switch {
	case w == nil:
		return
	case err != nil:
		w.err = err
	case len(w.answers) == answersMax:
		w.err = fmt.Errorf("more than %d answers wait for the loop", answersMax)
	default:
		w.answers = append(w.answers, answer)
	}
	signal(w.wake)
}

// fail gives an error to all callers.
func (a *askers) fail(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, w := range a.waiting {
		w.err = err
		signal(w.wake)
	}
}
