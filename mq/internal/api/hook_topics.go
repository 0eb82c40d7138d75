package api

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// testCreationTimeout bounds createForTest. It is below the usual timeouts of requests.
const testCreationTimeout = 3 * time.Second

// createForTest creates the topics that a Metadata request asks for before the response, as kfake does. Apache Kafka
// responds with an error and creates them afterwards, which fails kafka-go's first write. If the broker creates no
// topics, createForTest tells the test's hook instead.
func (s *Server) createForTest(cl *call, req *kmsg.MetadataRequest) {
	var missing []string
	for i := range req.Topics {
		name := apimsg.Text(req.Topics[i].Topic)
		byName := req.Topics[i].TopicID == [16]byte{}
		ordinary := byName && topicname.Check(name) == "" && !topicname.Internal(name)
		if ordinary && s.isUnfinished(name) && cl.access.CanAutoCreate(name) {
			missing = append(missing, name)
		}
	}
	if len(missing) == 0 {
		return
	}
	if !s.cfg.AutoCreates {
		for _, name := range missing {
			s.cfg.Hook.NotCreated(name)
		}
		return
	}

	ctx, cancel := context.WithTimeout(s.ctx, testCreationTimeout)
	defer cancel()
	for _, name := range missing {
		if s.backend.Admin.EnsureDefaultTopic(ctx, name) != kerr.None {
			return // the ordinary path tries again, and logs the failure
		}
	}
	for slices.ContainsFunc(missing, s.isUnfinished) { // another client's request may be creating one
		if retry.Sleep(ctx, time.Millisecond) != nil {
			return
		}
	}
	s.backend.Admin.Announce(ctx)
}

// isUnfinished reports whether a topic is missing, or has a partition that has never had a leader.
func (s *Server) isUnfinished(name string) bool {
	topic := s.backend.Metadata.Image().Topics.Get(name)
	return topic == nil || slices.ContainsFunc(topic.Partitions, func(p metadata.Partition) bool { return p.Version < 0 })
}
