package broker

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/admin"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replication/peer"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
)

// coordinatorWait is how long a FindCoordinator request waits for a coordinator to be elected.
const coordinatorWait = 3 * time.Second

// statePartition returns the partition of an internal topic that holds the state of a group or a transactional id. It
// returns false if the topic does not exist yet.
func statePartition(img *metadata.Image, topic, name string) (int32, bool) {
	t := img.Topics.Get(topic)
	if t == nil || len(t.Partitions) == 0 {
		return 0, false
	}
	return classicgroup.PartitionFor(name, int32(len(t.Partitions))), true
}

// coordinatorOf returns the leader of the statePartition for name. The first request creates the topic.
func (b *parts) coordinatorOf(ctx context.Context, name, topic string, partitions int32, replicas int16) (int32, kerr.Code) {
	ctx, cancel := context.WithTimeout(ctx, coordinatorWait)
	defer cancel()
	if b.admin.EnsureStateTopic(ctx, topic, partitions, replicas) != kerr.None {
		return -1, kerr.CoordinatorNotAvailable
	}
	b.view.AwaitFailover(false)
	leader := int32(-1)
	err := b.view.Await(ctx, func(newest *metadata.Image) bool {
		img, _ := b.host.ClientImage()
		index, ok := statePartition(img, topic, name)
		if ok {
			leader = img.Leader(&img.Topics.Get(topic).Partitions[index])
		}
		return leader >= 0 || img != newest // without a session no election will show
	})
	if err != nil || leader < 0 {
		return -1, kerr.CoordinatorNotAvailable
	}
	return leader, kerr.None
}

// parts are the parts of a broker that the coordinators of groups, transactions and queues use.
type parts struct {
	ctx    context.Context // ends with the broker
	cfg    brokercfg.Config
	alerts *slog.Logger // cfg.Logger, or the default logger if the program has set none
	random *random
	dialer *peer.Dialer
	view   *zksession.View
	host   *replicahost.Host
	admin  *admin.Admin
}

// random is the source of the broker's random choices, such as ids. It is not for secrets.
type random struct {
	mu  sync.Mutex
	rng *rand.Rand
}

// newRandom takes a seed, or 0 for a random one.
func newRandom(seed uint64, broker int32) *random {
	if seed == 0 {
		seed = rand.Uint64() //nolint:gosec // no secrets
	}
	return &random{rng: rand.New(rand.NewPCG(seed, uint64(broker)))} //nolint:gosec // likewise
}

// source returns a new source, for use by one goroutine or under one mutex.
func (r *random) source() *rand.Rand {
	r.mu.Lock()
	defer r.mu.Unlock()
	return rand.New(rand.NewPCG(r.rng.Uint64(), r.rng.Uint64())) //nolint:gosec // likewise
}
