package api

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Before it appends, a broker restores the settings that a request's jobs need (share.Senders). If that fails, it
// warns, appends all the same, and keeps trying in the background. A refusal would stop sends while ZooKeeper is down,
// and could let a later batch of an expired producer id overtake the refused one.

const (
	// restoreTimeout bounds the work for one request, which delays the later requests of its connection.
	restoreTimeout = 2 * time.Second
	// restoreRetryPause is the time between attempts in the background.
	restoreRetryPause = time.Second
	// sendersMax is how many entries of a request count, and how many are retried. A queue has one for each priority.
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
		if s.needsRestore(cl, sender) {
			lacking = append(lacking, sender)
		}
	}
	if len(lacking) == 0 {
		return
	}

	ctx, cancel := cl.conn.timeoutClock().WithTimeout(s.ctx, restoreTimeout)
	defer cancel()
	anyRestored := false
	for _, sender := range lacking {
		restored, out := s.restoreSender(ctx, sender)
		anyRestored = anyRestored || restored
		if out.Code != kerr.None {
			s.warnOfSender(sender, out)
			s.startRetrying(sender)
		}
	}
	if anyRestored {
		s.backend.Admin.Announce(ctx)
	}
}

// needsRestore reports whether a request must restore a sender's settings. It warns if the client may not.
func (s *Server) needsRestore(cl *call, sender share.Sender) bool {
	if !cl.access.Can(acl.Write, acl.Topic, sender.Topic) {
		return false
	}
	t := s.backend.Metadata.Image().Topics.Get(sender.Topic)
	if t == nil || sender.MissingSettings(t.Config) == nil {
		return false
	}
	if cl.access.Can(acl.AlterConfigs, acl.Topic, sender.Topic) {
		return !s.isRetrying(sender)
	}

	// Once the wait has ended, a sender needs no right to list itself, so the lack of its name is no fault.
	needsNoEntry := share.KeepsUnfinished(t.Config) && share.HasWaitEnded(t.Config[share.KeyAwaited])
	if !needsNoEntry {
		s.warnOfSender(sender, backend.Outcome{Code: kerr.TopicAuthorizationFailed, Text: "the sender lacks AlterConfigs on the topic"})
	}
	return false
}

func (s *Server) warnOfSender(sender share.Sender, out backend.Outcome) {
	s.cfg.Logger.Warn("a topic may lose the jobs of a deleted JobQueue, since their settings cannot be restored",
		"topic", sender.Topic, "queue", sender.Queue, "code", out.Code, "err", out.Text, "cure", "declare the queue again, or stop its senders")
}

func (s *Server) missingSettings(sender share.Sender) map[string]*string {
	t := s.backend.Metadata.Image().Topics.Get(sender.Topic)
	if t == nil {
		return nil
	}
	return sender.MissingSettings(t.Config)
}

func (s *Server) restoreSender(ctx context.Context, sender share.Sender) (restored bool, _ backend.Outcome) {
	// A broker that has been rolled back does not know the setting.
	if err := s.backend.Metadata.CheckConfig(kmsg.ConfigResourceTypeTopic, map[string]string{share.KeyKeepUnfinished: "true"}); err != nil {
		return false, backend.Outcome{Code: kerr.InvalidConfig, Text: err.Error()}
	}

	s.backend.Admin.CatchUp(ctx) // another sender may just have made the change, through another broker
	missing := s.missingSettings(sender)
	if missing == nil {
		return false, backend.Outcome{}
	}

	const validateOnly = false
	topic := backend.Resource{Type: kmsg.ConfigResourceTypeTopic, Name: sender.Topic}
	out := s.backend.Admin.AlterConfig(ctx, topic, missing, keepOtherKeys, validateOnly)
	if out.Code == kerr.None {
		s.cfg.Logger.Warn("a JobQueue that still sends has restored its topic's settings", "topic", sender.Topic, "queue", sender.Queue,
			"cure", "stop a queue's senders before you delete the queue or turn queue.keep.unfinished off")
	}
	return out.Code == kerr.None, out
}

// retriedSenders is the set of senders whose settings a goroutine is restoring. Their requests do not wait for it.
type retriedSenders struct {
	sync.Mutex
	set map[share.Sender]bool
}

func (s *Server) isRetrying(sender share.Sender) bool {
	s.retried.Lock()
	defer s.retried.Unlock()
	return s.retried.set[sender]
}

// startRetrying restores a sender's settings in the background, since the job that lacks them may be the sender's last.
func (s *Server) startRetrying(sender share.Sender) {
	s.retried.Lock()
	defer s.retried.Unlock()
	overLimit := len(s.retried.set) >= sendersMax || len(sender.Queue) > share.SourcesBytesMax
	if overLimit || s.retried.set[sender] {
		return
	}

	// The copies do not keep the request's whole list in memory.
	sender = share.Sender{Topic: strings.Clone(sender.Topic), Queue: strings.Clone(sender.Queue)}
	s.retried.set[sender] = true
	s.wg.Go(func() { s.retrySender(sender) })
}

// retrySender runs until the topic lacks no setting, or the server closes.
func (s *Server) retrySender(sender share.Sender) {
	for retry.Sleep(s.ctx, restoreRetryPause) == nil {
		if restored, _ := s.restoreSender(s.ctx, sender); restored {
			s.backend.Admin.Announce(s.ctx)
		}
		if s.endRetrying(sender) {
			return
		}
	}
}

// endRetrying removes a sender from the set if its topic lacks no setting. It checks that under the lock, since a
// request that has found the sender in the set relies on the goroutine.
func (s *Server) endRetrying(sender share.Sender) (ended bool) {
	s.retried.Lock()
	defer s.retried.Unlock()
	if s.missingSettings(sender) != nil {
		return false
	}
	delete(s.retried.set, sender)
	return true
}
