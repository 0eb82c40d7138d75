//go:build integration

package model_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/results"
)

// This file has the world's receivers and their handlers.

// A receiver is a running call of Queue.Receive. The world's mutex guards the fields from killed on.
type receiver struct {
	step    step
	process *process
	cluster *mq.Cluster
	end     context.CancelFunc
	result  chan error

	killed   bool            // what its handlers do no longer counts
	failed   map[string]bool // the positions of the records that it has failed once
	held     []recordID
	finished chan struct{} // is closed to let the held handlers succeed
}

// listen starts a receiver, unless the subscription has one.
func (w *world) listen(s step) {
	subscription := s.target.subscription()
	if w.receivers[subscription] != nil {
		return
	}

	w.noteTarget(s.target)
	p := w.processOf(s)
	q := w.queue(p, s.target)
	if s.has(hold) { // held messages must never occupy all handlers
		cfg := s.target.config(w.place)
		cfg.Concurrency = 64
		q = w.newQueue(p, cfg)
	}
	ctx, end := context.WithCancel(w.ctx)
	r := &receiver{
		step: s, process: p, cluster: w.cluster, end: end,
		result: make(chan error, 1), failed: map[string]bool{}, finished: make(chan struct{}),
	}
	w.receivers[subscription] = r

	handle := func(ctx context.Context, m *mq.Message) error { return w.handle(ctx, r, m) }
	if s.target.results {
		handle = w.store(p, s.target).Handler(func(ctx context.Context, job *results.Job[int]) (int, error) {
			return numberOf(job.Message), w.handle(ctx, r, job.Message)
		})
	}

	e := w.note(&call{verb: listen, target: s.target, words: s.words, began: time.Now()})
	go func() { r.result <- q.Receive(ctx, handle) }()
	testwait.Sleep(100 * time.Millisecond)
	w.ended(e)

	w.pass(reservation)
	if s.verb == receive {
		w.stop(subscription)
	}
}

// A resultStore has the number of a message as its result.
type resultStore = results.Store[int, int]

// store returns a process's store for a target. No result expires within a sequence.
func (w *world) store(p *process, t target) *resultStore {
	if p.stores[t] == nil {
		store, err := results.Open[int, int](w.ctx, p.client, w.queue(p, t), 10_000*day)
		w.must(err)
		p.stores[t] = store
	}
	return p.stores[t]
}

func (w *world) handle(ctx context.Context, r *receiver, m *mq.Message) error {
	d := &delivery{queue: r.step.target, record: w.identify(numberOf(m), m.Timestamp), at: time.Now()}
	d.leader = r.cluster.Leader(m.Topic, m.Partition)
	finished := w.decide(r, d, fmt.Sprint(m.Topic, m.Partition, m.Offset))
	switch d.verdict {
	case reject:
		return mq.Reject(errors.New("never"))
	case fail:
		return mq.RetryAfter(w.longDelay(), errors.New("later"))
	case hold:
		defer w.noteReturn(r, d.record)
		select {
		case <-finished:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// decide gives a delivery its verdict, and notes it. It returns the channel for which a held handler waits.
func (w *world) decide(r *receiver, d *delivery, position string) (finished <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	isOdd := parity(d.record.number) == onlyOdd
	switch {
	case isOdd && r.step.has(reject):
		d.verdict = reject
	case isOdd && r.step.has(hold):
		d.verdict = hold
		r.held = append(r.held, d.record)
	case isOdd && r.step.has(fail) && !r.failed[position]:
		d.verdict = fail
		d.retryAt = time.Now().Add(w.longDelay())
		r.failed[position] = true
		w.deadlines = append(w.deadlines, d.retryAt)
	}
	if !r.killed {
		w.noteLocked(d)
	}
	return r.finished
}

func (w *world) noteReturn(r *receiver, id recordID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	i := slices.Index(r.held, id)
	r.held = slices.Delete(r.held, i, i+1)
}

func (w *world) noteIdle() {
	w.mu.Lock()
	defer w.mu.Unlock()
	f := &idle{held: map[string][]recordID{}}
	for subscription, r := range w.receivers {
		f.held[subscription] = slices.Clone(r.held)
	}
	w.noteLocked(f)
}

// finish lets the handlers succeed that a subscription's receiver is holding now.
func (w *world) finish(subscription string) {
	r := w.receivers[subscription]
	if r == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	close(r.finished)
	r.finished = make(chan struct{})
}

// stop ends a subscription's receiver, if it has one, and gives the messages that it releases the time to expire.
func (w *world) stop(subscription string) {
	if w.receivers[subscription] == nil {
		return
	}
	w.stopReceiver(subscription)
	if w.usesTTL {
		w.pass(reservation)
	}
}

func (w *world) stopReceivers() {
	for _, subscription := range slices.Sorted(maps.Keys(w.receivers)) {
		w.stopReceiver(subscription)
	}
}

func (w *world) stopReceiver(subscription string) {
	r := w.receivers[subscription]
	delete(w.receivers, subscription)
	c := &call{verb: stop, target: r.step.target}
	e := w.note(c)
	r.end()
	if err := <-r.result; err != nil {
		c.failure = err.Error()
	}
	w.ended(e)
}

// killReceivers ends the receivers of a process that can no longer affect the brokers' data, and notes nothing.
func (w *world) killReceivers(p *process) {
	for subscription, r := range w.receivers {
		if r.process != p {
			continue
		}
		w.mu.Lock()
		r.killed = true
		w.mu.Unlock()
		delete(w.receivers, subscription)
		r.end() // Receive returns when the client is closed, at the latest
	}
}
