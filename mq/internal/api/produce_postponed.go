package api

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// A job that is accepted while ZooKeeper is down may be its sender's last. So one goroutine retries the restores that
// have failed in an outage. While that goroutine runs, requests hand their restores to it, and do not wait.

const (
	// postponedPause is the time between attempts.
	postponedPause = 250 * time.Millisecond
	// postponedTimeout bounds an attempt. It is shorter than AlterConfig's own timeout, after which restoreLacking
	// would wait for the end of an outage, and then blame the topic.
	postponedTimeout = 10 * time.Second
	// postponedBytesMax bounds the set, and an attempt holds as much again. That is enough for about 100,000 senders.
	postponedBytesMax = 16 << 20
	// entryBytes is about what an entry of the set takes besides its names.
	entryBytes = 100
)

// postponedSenders is the set of senders whose restores wait for ZooKeeper.
type postponedSenders struct {
	mu struct {
		sync.Mutex
		retrying bool // the goroutine runs
		set      map[lackingSender]bool
		bytes    int
	}
}

// postpone has the senders' settings restored when ZooKeeper responds again.
func (s *Server) postpone(senders []lackingSender) {
	if len(senders) == 0 {
		return
	}
	wasRetrying := s.postponed.add(senders)
	if !wasRetrying {
		s.wg.Go(s.retryPostponed)
	}
}

// retryPostponed runs until no sender is left, or the server closes.
func (s *Server) retryPostponed() {
	for retry.Sleep(s.ctx, postponedPause) == nil {
		ctx, cancel := context.WithTimeout(s.ctx, postponedTimeout)
		remaining := s.restoreLacking(ctx, s.postponed.take())
		cancel()
		s.postponed.add(remaining)
		if s.postponed.endIfEmpty() {
			return
		}
	}
}

func (p *postponedSenders) isRetrying() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.retrying
}

// add adds the senders that fit. If wasRetrying is false, the caller must start the goroutine.
func (p *postponedSenders) add(senders []lackingSender) (wasRetrying bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	wasRetrying = p.mu.retrying
	p.mu.retrying = true
	if p.mu.set == nil {
		p.mu.set = map[lackingSender]bool{}
	}

	for _, sender := range senders {
		bytes := entryBytes + len(sender.Topic) + len(sender.Queue)
		if p.mu.set[sender] || p.mu.bytes+bytes > postponedBytesMax {
			continue
		}
		// The copies do not keep the request's whole list in memory.
		sender.Topic = strings.Clone(sender.Topic)
		sender.Queue = strings.Clone(sender.Queue)
		p.mu.set[sender] = true
		p.mu.bytes += bytes
	}
	return wasRetrying
}

// take empties the set, and returns its senders.
func (p *postponedSenders) take() (senders []lackingSender) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for sender := range p.mu.set {
		senders = append(senders, sender)
	}
	p.mu.set = nil
	p.mu.bytes = 0
	return senders
}

// endIfEmpty reports whether the goroutine must end.
func (p *postponedSenders) endIfEmpty() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.retrying = len(p.mu.set) > 0
	return !p.mu.retrying
}
