package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
)

// isIdleTraffic reports whether idle brokers and clients keep sending a request. Such a request does not wake a test
// cluster whose timers Config.Pace has slowed down.
func isIdleTraffic(req kmsg.Request) bool {
	switch req := req.(type) {
	case *kmsg.FetchRequest, *kmsg.MetadataRequest, *kmsg.ListOffsetsRequest, *kmsg.HeartbeatRequest:
		return true
	case *kmsg.WriteShareGroupStateRequest: // brokers also poll with it; a real write wakes the cluster by its append
		return true
	case *kmsg.ConsumerGroupHeartbeatRequest:
		unchanged := req.SubscribedTopicNames == nil && req.SubscribedTopicRegex == nil && req.Topics == nil
		return req.MemberEpoch > 0 && unchanged
	case *kmsg.ShareGroupHeartbeatRequest:
		return req.MemberEpoch > 0 // our receivers repeat their subscription in each heartbeat
	case *kmsg.ShareFetchRequest:
		return req.ShareSessionEpoch > 0 && len(req.Topics) == 0
	case *relay.Request:
		return len(req.Ops) == 0
	}
	return false
}
