package mqtt

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// keyPatternSetting is the setting of a queue that makes brokers pass over the records of other MQTT topics.
const keyPatternSetting = "queue.key.pattern"

// upgraded returns a channel that is closed once every running broker knows keyPatternSetting. The release that added
// it also added split sessions, and gateways are upgraded with their brokers. The first call begins to ask.
func (b *backend) upgraded() <-chan struct{} {
	b.upgrade.asking.Do(func() {
		b.wg.Go(func() {
			for !b.brokersKnowKeyPattern() {
				if retry.Sleep(b.ctx, tidyPeriod) != nil {
					return
				}
			}
			close(b.upgrade.done)
		})
	})
	return b.upgrade.done
}

func (b *backend) isUpgraded() bool {
	select {
	case <-b.upgraded():
		return true
	default:
		return false
	}
}

// brokersKnowKeyPattern asks each broker. A failure counts as no.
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
