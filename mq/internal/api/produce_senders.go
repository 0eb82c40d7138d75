package api

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Before it appends, a broker restores the settings that a request's jobs need (share.Senders). If that fails, it
// warns and appends all the same. A refusal would stop sends while ZooKeeper is down, and could let a later batch of an
// expired producer id overtake the refused one.

const (
	// restoreTimeout bounds the work for one request, which delays the later requests of its connection.
	restoreTimeout = 2 * time.Second
	// sendersMax is how many entries of a request count. A queue has one for each priority.
	sendersMax = 1024
)

// lackingSender is a sender whose topic lacks settings, and whose client may change them.
type lackingSender struct {
	share.Sender
	topicID zklayout.ID // a later topic of the same name stays as it is (R28)
}

// restoreSenders restores the settings that the deletion of a sender's queue has removed.
func (s *Server) restoreSenders(cl *call, req *kmsg.ProduceRequest) {
	senders := s.checkSenders(cl, req)
	if len(senders) == 0 {
		return
	}

	if !s.postponed.isRetrying() {
		ctx, cancel := cl.conn.timeoutClock().WithTimeout(s.ctx, restoreTimeout)
		senders = s.restoreLacking(ctx, senders)
		cancel()
	}
	for _, sender := range senders {
		s.warnOfSender(sender.Sender, backend.Outcome{Code: kerr.RequestTimedOut, Text: "ZooKeeper does not respond"})
	}
	s.postpone(senders)
}

// checkSenders returns the senders of a request whose settings are to be restored. It warns of those that lack
// the right.
func (s *Server) checkSenders(cl *call, req *kmsg.ProduceRequest) (lacking []lackingSender) {
	count := 0
	for sender := range share.Senders(wire.Tagged(&req.UnknownTags, wire.SendersTag)).All() {
		count++
		if count > sendersMax {
			break
		}
		if !cl.access.Can(acl.Write, acl.Topic, sender.Topic) {
			continue
		}
		t := s.backend.Metadata.Image().Topics.Get(sender.Topic)
		if t == nil || sender.MissingSettings(t.Config) == nil {
			continue
		}

		// Once the wait has ended, a sender needs no right to list itself, so the lack of its name is no fault.
		needsNoEntry := share.KeepsUnfinished(t.Config) && share.HasWaitEnded(t.Config[share.KeyAwaited])
		switch {
		case cl.access.Can(acl.AlterConfigs, acl.Topic, sender.Topic):
			lacking = append(lacking, lackingSender{Sender: sender, topicID: t.ID})
		case !needsNoEntry:
			s.warnOfSender(sender, backend.Outcome{Code: kerr.TopicAuthorizationFailed, Text: "the sender lacks AlterConfigs on the topic"})
		}
	}
	return lacking
}

// restoreLacking restores the senders' settings in turn. If ZooKeeper does not respond, it returns those that remain.
func (s *Server) restoreLacking(ctx context.Context, senders []lackingSender) (remaining []lackingSender) {
	// A broker that has been rolled back does not know the setting.
	if err := s.backend.Metadata.CheckConfig(kmsg.ConfigResourceTypeTopic, map[string]string{share.KeyKeepUnfinished: "true"}); err != nil {
		for _, sender := range senders {
			s.warnOfSender(sender.Sender, backend.Outcome{Code: kerr.InvalidConfig, Text: err.Error()})
		}
		return nil
	}

	anyRestored := false
	for i, sender := range senders {
		caughtUp := s.backend.Admin.CatchUp(ctx) // another sender may just have made the change, through another broker
		if !caughtUp {
			remaining = senders[i:]
			break
		}

		restored, out := s.restoreSender(ctx, sender)
		if restored {
			anyRestored = true
			s.cfg.Logger.Warn("a job of a deleted JobQueue has restored its topic's settings", "topic", sender.Topic, "queue", sender.Queue,
				"cure", "stop a queue's senders before you delete the queue or turn queue.keep.unfinished off")
		}
		if out.Code == kerr.None {
			continue
		}

		// If ZooKeeper still responds, the fault concerns only this topic, and must not delay the others.
		caughtUp = s.backend.Admin.CatchUp(ctx)
		if !caughtUp {
			remaining = senders[i:]
			break
		}
		s.warnOfSender(sender.Sender, out)
	}
	if anyRestored && ctx.Err() == nil { // without time to wait, Announce would mark the other brokers as overdue
		s.backend.Admin.Announce(ctx)
	}
	return remaining
}

func (s *Server) restoreSender(ctx context.Context, sender lackingSender) (restored bool, _ backend.Outcome) {
	t := s.backend.Metadata.Image().Topics.Get(sender.Topic)
	if t == nil || t.ID != sender.topicID {
		return false, backend.Outcome{}
	}
	missing := sender.MissingSettings(t.Config)
	if missing == nil {
		return false, backend.Outcome{}
	}

	const validateOnly = false
	topic := backend.Resource{Type: kmsg.ConfigResourceTypeTopic, Name: sender.Topic}
	out := s.backend.Admin.AlterConfig(ctx, topic, missing, keepOtherKeys, validateOnly)
	return out.Code == kerr.None, out
}

func (s *Server) warnOfSender(sender share.Sender, out backend.Outcome) {
	s.cfg.Logger.Warn("a topic may lose the jobs of a deleted JobQueue, since their settings cannot be restored",
		"topic", sender.Topic, "queue", sender.Queue, "code", out.Code, "err", out.Text, "cure", "declare the queue again, or stop its senders")
}
