package locate

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// WaitMax is how long a request waits for a coordinator to be elected or to be ready.
const WaitMax = 3 * time.Second

// Partition returns the partition of an internal topic that holds the state of a group or a transactional id. It
// returns false if the topic does not exist yet.
func Partition(img *metadata.Image, topic, name string) (int32, bool) {
	t := img.Topics.Get(topic)
	if t == nil || len(t.Partitions) == 0 {
		return 0, false
	}
	return classicgroup.PartitionFor(name, int32(len(t.Partitions))), true
}

// Finder finds coordinators for clients.
type Finder struct {
	View View
	// EnsureTopic creates an internal topic unless it exists.
	EnsureTopic func(ctx context.Context, topic string, partitions int32, replicas int16) kerr.Code
	// ClientImage returns the metadata that clients are told. It differs from the View's newest image while the broker
	// has no ZooKeeper session. A Finder ignores dismiss.
	ClientImage func() (img *metadata.Image, dismiss bool)
}

// View is the part of zksession.View that a Finder waits on.
type View interface {
	// AwaitFailover waits briefly if a broker has just died, so that clients are not sent to it. working says that the
	// client has produced or fetched on its connection.
	AwaitFailover(working bool)
	// Await waits until fits returns true for the newest image.
	Await(ctx context.Context, fits func(*metadata.Image) bool) error
}

// Coordinator returns the leader of the Partition for name. The first request creates the topic.
func (f Finder) Coordinator(ctx context.Context, name, topic string, partitions int32, replicas int16) (int32, kerr.Code) {
	ctx, cancel := context.WithTimeout(ctx, WaitMax)
	defer cancel()
	if f.EnsureTopic(ctx, topic, partitions, replicas) != kerr.None {
		return -1, kerr.CoordinatorNotAvailable
	}
	f.View.AwaitFailover(false)
	leader := int32(-1)
	err := f.View.Await(ctx, func(newest *metadata.Image) bool {
		img, _ := f.ClientImage()
		index, ok := Partition(img, topic, name)
		if ok {
			leader = img.Leader(&img.Topics.Get(topic).Partitions[index])
		}
		sessionLost := img != newest // this broker would not hear of an election, so waiting is useless
		return leader >= 0 || sessionLost
	})
	if err != nil || leader < 0 {
		return -1, kerr.CoordinatorNotAvailable
	}
	return leader, kerr.None
}
