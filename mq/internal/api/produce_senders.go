package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// restoreSenders makes the settings that the jobs of a Produce request need, if the deletion of their queue has removed
// them (share.Senders). It returns a retriable code if they cannot be stored now.
//
// As at a queue's first send, the jobs go without the settings if the client may not make them, or if not every broker
// knows them.
func (s *Server) restoreSenders(cl *call, req *kmsg.ProduceRequest) kerr.Code {
	senders := share.Senders(wire.Tagged(&req.UnknownTags, wire.SendersTag))
	for sender := range senders.All() {
		t := s.backend.Metadata.Image().Topics.Get(sender.Topic)
		if t == nil || !cl.access.Can(acl.AlterConfigs, acl.Topic, t.Name) {
			continue
		}
		changes := sender.MissingSettings(t.Config)
		if changes == nil {
			continue
		}

		const validateOnly = false
		out := s.alterConfig(backend.Resource{Type: kmsg.ConfigResourceTypeTopic, Name: t.Name}, changes, keepOtherKeys, validateOnly)
		switch out.Code {
		case kerr.None:
			s.backend.Admin.Announce(s.ctx)
		case kerr.InvalidConfig: // a broker has been rolled back
		default:
			return kerr.NotEnoughReplicas // the producer knows that nothing was appended
		}
	}
	return kerr.None
}
