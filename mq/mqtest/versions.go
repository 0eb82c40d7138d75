package mqtest

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/api/intercept"
)

// MaxVersions is the option of Start that makes the brokers look like an older Kafka. lookup returns the greatest
// version of a type of request, or false if the type is not to exist. franz-go's package kversion has such functions:
//
//	c := mqtest.Start(t, mqtest.MaxVersions(kversion.V2_8_0().LookupMaxKeyVersion))
//
// Brokers advertise nothing newer, and close the connection of a client that sends a newer version anyway. ApiVersions
// itself is always served. Requests between brokers, and the Cluster's fixtures and checks, are not limited.
func MaxVersions(lookup func(key int16) (version int16, ok bool)) mq.ClusterConfig {
	return mq.ClusterConfig{Network: &versionLimits{lookup: lookup}}
}

// versionLimits enforces MaxVersions. It embeds mq.Network only to be passed to Start as ClusterConfig.Network.
type versionLimits struct {
	mq.Network
	lookup func(key int16) (version int16, ok bool)
}

// responder makes the response to a request in place of its broker. See intercept.Hook.
type responder = func(context.Context, intercept.Serve) kmsg.Response

func (l *versionLimits) allows(key kmsg.Key, version int16) bool {
	greatest, ok := l.lookup(key.Int16())
	return ok && version <= greatest
}

// intercept applies the limits to a request, and leaves the rest to the injected faults.
func (l *versionLimits) intercept(in *intercept.Request, faults func(*intercept.Request) responder) responder {
	if key := kmsg.Key(in.Body.Key()); key != kmsg.ApiVersions {
		if l.allows(key, in.Body.GetVersion()) {
			return faults(in)
		}
		return func(context.Context, intercept.Serve) kmsg.Response { return nil } // closes the connection
	}

	fault := faults(in)
	return func(ctx context.Context, serve intercept.Serve) kmsg.Response {
		serveLimited := func(req kmsg.Request) kmsg.Response {
			resp := serve(req)
			if versions, ok := resp.(*kmsg.ApiVersionsResponse); ok {
				l.trim(versions)
			}
			return resp
		}
		if fault != nil {
			return fault(ctx, serveLimited)
		}
		return serveLimited(in.Body)
	}
}

// trim removes the versions beyond the limits from a response, and the features that need them.
func (l *versionLimits) trim(resp *kmsg.ApiVersionsResponse) {
	var kept []kmsg.ApiVersionsResponseApiKey
	for _, api := range resp.ApiKeys {
		if greatest, ok := l.lookup(api.ApiKey); ok && greatest >= api.MinVersion {
			api.MaxVersion = min(api.MaxVersion, greatest)
			kept = append(kept, api)
		}
	}
	resp.ApiKeys = kept

	resp.SupportedFeatures = slices.DeleteFunc(resp.SupportedFeatures, func(f kmsg.ApiVersionsResponseSupportedFeature) bool {
		return !l.allowsFeature(f.Name)
	})
	resp.FinalizedFeatures = slices.DeleteFunc(resp.FinalizedFeatures, func(f kmsg.ApiVersionsResponseFinalizedFeature) bool {
		return !l.allowsFeature(f.Name)
	})
}

func (l *versionLimits) allowsFeature(name string) bool {
	switch name {
	case "transaction.version": // KIP-890
		return l.allows(kmsg.Produce, 12) && l.allows(kmsg.TxnOffsetCommit, 5) && l.allows(kmsg.EndTxn, 5)
	case "group.version":
		return l.allows(kmsg.ConsumerGroupHeartbeat, 0)
	case "share.version":
		return l.allows(kmsg.ShareFetch, 1)
	}
	return true
}
