package server

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// keyPatternSetting is the setting of a queue that makes brokers pass over the records of other MQTT topics.
const keyPatternSetting = "queue.key.pattern"

const (
	// fenceSuffix is appended to a fence's name, to show that its gateway can read split sessions.
	fenceSuffix = "-2"
	// oldGatewayMemory is how long a gateway of an earlier release counts as running after it has taken a lock. It
	// leaves no other trace.
	oldGatewayMemory = time.Hour
)

func isOldFence(name string) bool { return !strings.HasSuffix(name, fenceSuffix) }

// upgraded returns a channel that is closed once every running broker knows keyPatternSetting. The first call starts
// watchReleases.
func (b *backend) upgraded() <-chan struct{} {
	b.upgrade.asking.Do(func() { b.wg.Go(b.watchReleases) })
	return b.upgrade.brokers
}

// watchReleases periodically looks for brokers and gateways of earlier releases. It goes on after an upgrade, because a
// node may be rolled back.
func (b *backend) watchReleases() {
	announce := sync.OnceFunc(func() { close(b.upgrade.brokers) })
	for b.ctx.Err() == nil {
		brokersKnow := b.brokersKnowKeyPattern()
		if brokersKnow {
			announce()
		}
		fences, err := b.store.Children(b.ctx, fencesDir)
		b.upgrade.all.Store(brokersKnow && err == nil && !slices.ContainsFunc(fences, isOldFence))
		_ = retry.Sleep(b.ctx, maintenancePeriod)
	}
}

// allReadSplitSessions reports whether all gateways seem able to read split sessions. A lock of an earlier release
// shows that one cannot. So does a broker of an earlier release, since a gateway may run in its process.
func (b *backend) allReadSplitSessions() bool {
	b.upgraded()
	seen := b.upgrade.oldGateway.Load()
	return b.upgrade.all.Load() && (seen == nil || time.Since(*seen) > oldGatewayMemory)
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
