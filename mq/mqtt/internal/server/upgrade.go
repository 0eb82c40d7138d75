package server

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// During a rolling upgrade, old brokers and gateways run beside new ones. Two features must wait for the upgrade:
//   - Brokers filter the records of a shared subscription only once all brokers know keyPatternSetting (share.go).
//   - A session is split over two znodes only while all gateways can read that format (save.go).
//
// Gateways do not register their release. An old gateway shows only by the name of the fence, the znode that it creates
// to lock a session (lock.go).

// keyPatternSetting is the setting of a queue that makes brokers pass over the records of other MQTT topics.
const keyPatternSetting = "queue.key.pattern"

const (
	// fenceSuffix is appended to a fence's name, to show that its gateway can read split sessions.
	fenceSuffix = "-2"
	// oldGatewayMemory is how long a gateway of an earlier release counts as running after it has taken a lock. It
	// leaves no other trace.
	oldGatewayMemory = time.Hour
)

// releases is what a backend knows of the releases that the brokers and the other gateways run.
type releases struct {
	startWatching   sync.Once
	brokersUpgraded chan struct{}             // closed once all brokers know keyPatternSetting
	allUpgraded     atomic.Bool               // the last check found no old broker and no old gateway's fence
	oldGatewaySeen  atomic.Pointer[time.Time] // when an old gateway last took a lock; nil for never
}

func isOldFence(name string) bool { return !strings.HasSuffix(name, fenceSuffix) }

// brokersUpgraded returns a channel that is closed once every running broker knows keyPatternSetting.
func (b *backend) brokersUpgraded() <-chan struct{} {
	b.startWatchingReleases()
	return b.releases.brokersUpgraded
}

// startWatchingReleases starts watchReleases at the first call. A gateway that uses neither feature sends no requests.
func (b *backend) startWatchingReleases() {
	b.releases.startWatching.Do(func() { b.wg.Go(b.watchReleases) })
}

// watchReleases periodically looks for brokers and gateways of earlier releases. It goes on after an upgrade, because a
// node may be rolled back.
func (b *backend) watchReleases() {
	announce := sync.OnceFunc(func() { close(b.releases.brokersUpgraded) })
	for b.ctx.Err() == nil {
		brokersKnow := b.brokersKnowKeyPattern()
		if brokersKnow {
			announce()
		}
		fences, err := b.store.Children(b.ctx, fencesDir)
		b.releases.allUpgraded.Store(brokersKnow && err == nil && !slices.ContainsFunc(fences, isOldFence))
		_ = retry.Sleep(b.ctx, maintenancePeriod)
	}
}

// allReadSplitSessions reports whether all gateways seem able to read split sessions. An old broker counts as an old
// gateway, since a gateway may run in its process.
func (b *backend) allReadSplitSessions() bool {
	b.startWatchingReleases()
	seen := b.releases.oldGatewaySeen.Load()
	return b.releases.allUpgraded.Load() && (seen == nil || time.Since(*seen) > oldGatewayMemory)
}

// brokersKnowKeyPattern reports whether every broker knows keyPatternSetting. A failed request counts as no.
func (b *backend) brokersKnowKeyPattern() bool {
	ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
	defer cancel()
	cluster, err := b.kafka.Cluster(ctx)
	if err != nil {
		return false
	}

	isKeyPattern := func(c kmsg.DescribeConfigsResponseResourceConfig) bool { return c.Name == keyPatternSetting }
	for _, broker := range cluster.Brokers {
		resp, err := b.kafka.RoundTrip(ctx, broker.ID, &kmsg.DescribeConfigsRequest{Version: 4, Resources: []kmsg.DescribeConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: b.queuePrefix(), ConfigNames: []string{keyPatternSetting},
		}}})
		if err != nil {
			return false
		}
		described := resp.(*kmsg.DescribeConfigsResponse).Resources
		if len(described) != 1 || !slices.ContainsFunc(described[0].Configs, isKeyPattern) {
			return false
		}
	}
	return true
}
