package mq

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/share"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// shareMember is a member of a share group that subscribes to the topic of one priority.
type shareMember struct {
	r           *receiver
	level       int
	topic, id   string
	class       transport.Class
	coordinator groupClient
	epoch       int32 // belongs to run

	assigned []share.Part
	sessions map[int32]*shareSession
	ready    []*lease // fetched, oldest first
	started  time.Time
}

// expectMax is how long lower priorities wait for a broker to say whether it has more urgent messages.
const expectMax = time.Second

func newShareMember(r *receiver, level int) *shareMember {
	var id [16]byte
	_, _ = rand.Read(id[:])
	c := r.q.c
	return &shareMember{
		r: r, level: level, topic: r.q.topics[level], id: base64.RawURLEncoding.EncodeToString(id[:]), class: c.pool.NewClass(),
		coordinator: groupClient{c: c, group: r.q.cfg.Name, class: transport.ProduceClass}, sessions: map[int32]*shareSession{}, started: time.Now(),
	}
}

// run sends heartbeats until the receiver stops, and then leaves the group.
func (m *shareMember) run() {
	r := m.r
	for failures := 0; ; {
		interval, err := m.heartbeat(r.talk)
		switch {
		case err == nil:
			failures = 0
		case errors.Is(err, ErrUnknownMemberID), errors.Is(err, ErrFencedMemberEpoch), errors.Is(err, ErrGroupIDNotFound) && m.epoch > 0:
			m.epoch = 0
		case !transport.Temporary(err):
			r.fail(err)
			return
		}
		if err != nil {
			failures++
			interval = r.q.c.backoff(failures)
		}
		select {
		case <-time.After(interval):
		case <-r.stopping:
			m.epoch = -1
			_, _ = m.heartbeat(r.talk) // else the group notices after a session
			return
		}
	}
}

// heartbeat sends one, and returns when the next is due.
func (m *shareMember) heartbeat(ctx context.Context) (interval time.Duration, err error) {
	req := &kmsg.ShareGroupHeartbeatRequest{GroupID: m.coordinator.group, MemberID: m.id, MemberEpoch: m.epoch, SubscribedTopicNames: []string{m.topic}}
	err = m.coordinator.once(ctx, 0, req, func(r kmsg.Response) error {
		resp := r.(*kmsg.ShareGroupHeartbeatResponse)
		if err := explained(resp.ErrorCode, resp.ErrorMessage); err != nil {
			return err
		}
		m.epoch, interval = resp.MemberEpoch, max(time.Duration(resp.HeartbeatIntervalMillis)*time.Millisecond, sessionTick)
		m.r.mu.Lock()
		defer m.r.mu.Unlock()
		if resp.Assignment != nil {
			m.assigned = nil
			for _, t := range resp.Assignment.TopicPartitions {
				for _, index := range t.Partitions {
					m.assigned = append(m.assigned, share.Part{Topic: t.TopicID, Index: index})
				}
			}
			slices.SortFunc(m.assigned, share.Part.Compare)
			m.routeLocked()
		}
		if len(m.assigned) == 0 { // Apache Kafka assigns a moment after the join
			interval = min(interval, 2*sessionTick)
		}
		return nil
	})
	return interval, err
}

// explained is codeError with what the broker has said beside the code.
func explained(code int16, message *string) error {
	if code == 0 || deref(message) == "" {
		return codeError(code)
	}
	return fmt.Errorf("%w (%s)", Error(code), *message)
}

// routeLocked gives each assigned partition to the session with its leader.
func (m *shareMember) routeLocked() {
	if m.r.ctx.Err() != nil {
		return
	}
	view, wanted := m.r.q.c.cluster.View(), map[int32][]share.Part{}
	for _, p := range m.assigned {
		leader, _, ok := view.Leader(m.topic, max(p.Index, 0))
		if !ok || view.Topics[m.topic].ID != p.Topic {
			m.r.q.c.cluster.RefreshSoon()
			continue
		}
		if wanted[leader] = append(wanted[leader], p); m.sessions[leader] == nil {
			m.sessions[leader] = newShareSession(m, leader)
			m.r.wg.Go(m.sessions[leader].run)
		}
	}
	for broker, s := range m.sessions {
		s.wanted = wanted[broker]
		signal(s.wake)
	}
}

// expectsLocked says that messages may be about to arrive: a broker has not been asked yet, or its last answer was full.
func (m *shareMember) expectsLocked() bool {
	for _, s := range m.sessions {
		if time.Since(s.expecting) < expectMax {
			return true
		}
	}
	return len(m.sessions) == 0 && time.Since(m.started) < expectMax
}
