package api

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Before it appends, a broker restores the settings that a request's jobs need (share.Senders). If that fails, it
// warns and appends all the same, and a later request tries again. A refusal would stop sends while ZooKeeper is down,
// and could let a later batch of an expired producer id overtake the refused one.

const (
	// restoreTimeout bounds the work for one request, which delays the later requests of its connection.
	restoreTimeout = 2 * time.Second
	// restorePause is how long no request tries again after that timeout.
	restorePause = 10 * time.Second
	// sendersMax is how many entries of a request count. A queue has one for each priority.
	sendersMax = 1024
)

// restoreSenders restores the settings that the deletion of a sender's queue has removed.
func (s *Server) restoreSenders(cl *call, req *kmsg.ProduceRequest) {
	senders := share.Senders(wire.Tagged(&req.UnknownTags, wire.SendersTag))
	var lacking []share.Sender
	count := 0
	for sender := range senders.All() {
		count++
		if count > sendersMax {
			break
		}
		if cl.access.Can(acl.Write, acl.Topic, sender.Topic) && s.missingSettings(cl, sender) != nil {
			lacking = append(lacking, sender)
		}
	}
	if len(lacking) > 0 {
		s.restoreLacking(cl, lacking)
	}
}

func (s *Server) missingSettings(cl *call, sender share.Sender) map[string]*string {
	t := s.backend.Metadata.Image().Topics.Get(sender.Topic)
	if t == nil {
		return nil
	}
	missing := sender.MissingSettings(t.Config)
	if missing == nil {
		return nil
	}

	// Once the wait has ended, a sender needs no right to list itself, so the lack of its name is no fault.
	needsNoEntry := share.KeepsUnfinished(t.Config) && share.HasWaitEnded(t.Config[share.KeyAwaited])
	if needsNoEntry && !cl.access.Can(acl.AlterConfigs, acl.Topic, sender.Topic) {
		return nil
	}
	return missing
}

func (s *Server) restoreLacking(cl *call, senders []share.Sender) {
	ctx, cancel := cl.conn.timeoutClock().WithTimeout(s.ctx, restoreTimeout)
	defer cancel()

	anyRestored := false
	for _, sender := range senders {
		restored, out := s.restoreSender(ctx, cl, sender)
		switch {
		case out.Code != kerr.None:
			s.cfg.Logger.Warn("a topic may lose the jobs of a deleted JobQueue, since their settings cannot be restored",
				"topic", sender.Topic, "queue", sender.Queue, "code", out.Code, "err", out.Text, "cure", "declare the queue again, or stop its senders")
		case restored:
			anyRestored = true
			s.cfg.Logger.Warn("a JobQueue that still sends has restored its topic's settings", "topic", sender.Topic, "queue", sender.Queue,
				"cure", "stop a queue's senders before you delete the queue or turn queue.keep.unfinished off")
		}
	}
	if anyRestored {
		s.backend.Admin.Announce(ctx)
	}
}

func (s *Server) restoreSender(ctx context.Context, cl *call, sender share.Sender) (restored bool, _ backend.Outcome) {
	if timedOutAt := s.restoreTimedOutAt.Load(); timedOutAt != nil && time.Since(*timedOutAt) < restorePause {
		return false, backend.Outcome{Code: kerr.RequestTimedOut, Text: "ZooKeeper has not responded to an earlier attempt"}
	}
	if !cl.access.Can(acl.AlterConfigs, acl.Topic, sender.Topic) {
		return false, backend.Outcome{Code: kerr.TopicAuthorizationFailed, Text: "the sender lacks AlterConfigs on the topic"}
	}
	// A broker that has been rolled back does not know the setting.
	if err := s.backend.Metadata.CheckConfig(kmsg.ConfigResourceTypeTopic, map[string]string{share.KeyKeepUnfinished: "true"}); err != nil {
		return false, backend.Outcome{Code: kerr.InvalidConfig, Text: err.Error()}
	}

	s.backend.Admin.CatchUp(ctx) // another sender may just have made the change, through another broker
	missing := s.missingSettings(cl, sender)
	if missing == nil {
		return false, backend.Outcome{}
	}

	const validateOnly = false
	topic := backend.Resource{Type: kmsg.ConfigResourceTypeTopic, Name: sender.Topic}
	out := s.backend.Admin.AlterConfig(ctx, topic, missing, keepOtherKeys, validateOnly)
	if out.Code != kerr.None && ctx.Err() != nil {
		s.restoreTimedOutAt.Store(new(time.Now()))
	}
	return out.Code == kerr.None, out
}
