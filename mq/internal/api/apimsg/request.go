package apimsg

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Text returns *p, or "" for nil.
func Text(p *string) string {
	if p == nil {
		return ""
	}
	return *p
}

// Distinct is DistinctBy for elements that are their own keys.
func Distinct[T comparable](list []T) []T { return DistinctBy(list, func(v *T) T { return *v }) }

// DistinctBy removes repeats from a list, in place. Otherwise a small request that names one thing a million times
// would get a million large results.
func DistinctBy[T any, K comparable](list []T, key func(*T) K) []T {
	if len(list) < 2 {
		return list
	}
	seen := make(map[K]struct{})
	return slices.DeleteFunc(list, func(v T) bool {
		k := key(&v)
		_, again := seen[k]
		seen[k] = struct{}{}
		return again
	})
}

// TopicName returns the name of the topic with an id, or "".
func TopicName(img *metadata.Image, id [16]byte) string {
	if t := img.TopicByID(id); t != nil {
		return t.Name
	}
	return ""
}

// IsFollower reports whether a request claims to come from another replica.
func IsFollower(req *kmsg.FetchRequest) bool {
	if req.Version >= FetchReplicaStateVersion {
		return req.ReplicaState.ID >= 0
	}
	return req.ReplicaID >= 0
}

// AlteredUsers returns the distinct users that a request names.
func AlteredUsers(req *kmsg.AlterUserSCRAMCredentialsRequest) (users []string) {
	for i := range req.Deletions {
		users = append(users, req.Deletions[i].Name)
	}
	for i := range req.Upsertions {
		users = append(users, req.Upsertions[i].Name)
	}
	return Distinct(users)
}

// ReceiverConfigOf returns the configuration that a queue's receiver has put into a request's tags, or nil if there is
// none. The second result is an error text if the configuration is malformed.
func ReceiverConfigOf(tags *kmsg.Tags) (*share.ReceiverConfig, string) {
	b := wire.Tagged(tags, wire.ReceiverConfigTag)
	if b == nil {
		return nil, ""
	}
	receiverConfig, err := share.ParseReceiverConfig(b)
	if err != nil {
		return nil, "the receiver's configuration is malformed: " + err.Error()
	}
	return receiverConfig, ""
}
