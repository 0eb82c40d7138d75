package replicahost

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/tokenbucket"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// throttleCredit is how long a throttle saves up its unused rate. It exceeds a fetcher's longest pause, or the rate
// would never be reached.
const throttleCredit = time.Second

// throttle limits the bytes that a broker sends to replicas that catch up, or fetches as one (KIP-73). Replicas in the
// ISR are never throttled.
type throttle struct {
	cfg         *brokercfg.Config
	image       func() *metadata.Image
	limit       brokercfg.Throttle // the name of the broker's setting, such as leader.replication.throttled.rate
	replicasKey string             // the topic configuration that lists the throttled replicas
	began       time.Time          // the zero of the bucket's clock

	mu     sync.Mutex
	bucket tokenbucket.Bucket // of bytes
}

func newThrottle(cfg *brokercfg.Config, image func() *metadata.Image, limit brokercfg.Throttle) *throttle {
	replicasKey := strings.TrimSuffix(string(limit), "rate") + "replicas"
	return &throttle{cfg: cfg, image: image, limit: limit, replicasKey: replicasKey, began: time.Now()}
}

// rate returns a replica's limit in bytes a second, or 0 if it is not throttled.
func (t *throttle) rate(key logdir.Key) float64 {
	img := t.image()
	topic := img.TopicByID(key.Topic)
	if topic == nil || topic.Config[t.replicasKey] == "" {
		return 0
	}

	current := t.cfg.Dynamic(img)
	rate := current.Rate(t.limit)
	if rate == 0 {
		return 0
	}

	self := fmt.Sprintf("%d:%d", key.Index, t.cfg.BrokerID) // the list's entries are PARTITION:BROKER
	for named := range strings.SplitSeq(topic.Config[t.replicasKey], ",") {
		if named = strings.TrimSpace(named); named == "*" || named == self {
			return rate
		}
	}
	return 0
}

// exhausted reports whether a replica has to wait before it is copied further.
func (t *throttle) exhausted(key logdir.Key) bool { return t.spend(key, 0) }

// spend counts bytes that are copied for a replica, and reports whether the next ones have to wait.
func (t *throttle) spend(key logdir.Key, bytes int) (wait bool) {
	rate := t.rate(key)
	if rate == 0 {
		return false
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.bucket.Resize(rate, throttleCredit.Seconds())
	pause := t.bucket.Use(time.Since(t.began).Seconds(), float64(bytes), rate, throttleCredit.Seconds())
	return pause > 0
}
