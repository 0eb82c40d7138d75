package exchange

import (
	"context"
	"crypto/rand"
	"log/slog"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// session is what all parts of a backend share: the lifetime of one ZooKeeper session, the goroutines that end with it,
// and the mutex.
type session struct {
	id       string // identifies the gateway to its peers
	name     string // Config.Name, from which the names of all znodes and topics derive
	protocol string // "AMQP" or "STOMP"
	log      *slog.Logger
	ctx      context.Context
	cancel   context.CancelCauseFunc // ends the backend, after which the Broker opens a new one
	wg       sync.WaitGroup

	// mu is "the mutex" of this package, which a method whose name ends in Locked needs. It guards the mutable fields
	// of the backend and its parts, and of connections, channels, consumers, users, queues and sources.
	mu struct {
		sync.Mutex
		closed bool
	}
}

func newSession(ctx context.Context, cfg *Settings) *session {
	s := &session{id: rand.Text(), name: cfg.Name, protocol: cfg.protocol, log: cfg.Logger}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	return s
}

// goLocked runs fn on a goroutine of the backend, unless that is closed.
func (s *session) goLocked(fn func()) {
	if !s.mu.closed {
		s.wg.Go(fn)
	}
}

// warn logs a failure of the background work, unless the backend's end has caused it.
func (s *session) warn(what string, err error, args ...any) {
	if err != nil && s.ctx.Err() == nil {
		s.log.Warn("the "+s.protocol+" gateway "+what, append(args, "err", err)...)
	}
}

// warnOfCluster is warn for a failed request to the cluster. It adds the cure.
func (s *session) warnOfCluster(what string, err error, args ...any) {
	s.warn(what, err, append(args, "cure", gateway.Cure(err))...)
}

// queueTopic returns the usual topic of a queue, by which ACLs name the queue. See twins.go for the exception.
func (s *session) queueTopic(vhost, queue string) string {
	return topology.QueueTopic(s.name, vhost, queue, false)
}

// exchangeTopic returns the topic name by which ACLs name an exchange.
func (s *session) exchangeTopic(vhost, exchange string) string {
	return topology.ExchangeTopic(s.name, vhost, exchange)
}
