package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
)

// isIdleTraffic reports whether req is a poll or a heartbeat, which brokers and clients send even when nothing happens.
//
// It matters only in tests. An idle test cluster slows its timers down (Config.Pace), so that virtual time passes
// cheaply. Any request for which isIdleTraffic returns false restores the normal speed. If polls did so too, the
// cluster would never become idle.
//
// An epoch above 0 means that a member or a share session merely continues. With 0 it begins and below 0 it ends, and
// both are activity.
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
		return req.MemberEpoch > 0 // a subscription is no sign of change: our client sends it every time
	case *kmsg.ShareFetchRequest:
		return req.ShareSessionEpoch > 0 && len(req.Topics) == 0 // it adds no partition and acknowledges nothing
	case *relay.Request: // from an mq.Relay, which passes messages between clients and polls with empty requests
		return len(req.Ops) == 0
	}
	return false
}
