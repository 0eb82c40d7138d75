package mqtest

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/inject"
	"github.com/vivarium-go/vivarium/mq/internal/api/intercept"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
)

// Each broker learns of a change from ZooKeeper at its own pace, and the code under test may ask any broker. So a
// method that has made or seen a change waits until the brokers agree on it. That takes no time if they already do.

// awaitTopicsEverywhere waits until the reachable brokers have the same assignments, leaders and ISRs of some topics.
func (c *Cluster) awaitTopicsEverywhere(topics ...string) {
	c.t.Helper()
	for _, name := range topics {
		c.awaitAgreement("topic "+name, func(img *metadata.Image) (versions []int64) {
			t := img.Topics.Get(name)
			if t == nil {
				return nil
			}
			versions = append(versions, t.Czxid, int64(t.Version))
			for i := range t.Partitions {
				versions = append(versions, int64(t.Partitions[i].Version))
			}
			return versions
		})
	}
}

// awaitBrokerEverywhere waits until the reachable brokers have the same registration of a broker.
func (c *Cluster) awaitBrokerEverywhere(id int32) {
	c.t.Helper()
	c.awaitAgreement(fmt.Sprint("broker ", id), func(img *metadata.Image) []int64 {
		if registration := img.Brokers[id]; registration != nil {
			return []int64{registration.Czxid}
		}
		return nil
	})
}

// awaitAgreement waits until versionsIn has one result for the metadata of all brokers that follow ZooKeeper.
func (c *Cluster) awaitAgreement(subject string, versionsIn func(*metadata.Image) []int64) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	err := inject.Await(ctx, memnet.Pace(c.Network), inject.MemoryPeriod, func() error {
		first := int32(-1)
		var firstVersions []int64
		for _, id := range c.IDs() {
			b, started := c.brokers.Load(id)
			if !started || !c.followsZookeeper(id) {
				continue
			}
			versions := versionsIn(b.(intercept.Broker).Image())
			if first < 0 {
				first, firstVersions = id, versions
			} else if !slices.Equal(versions, firstVersions) {
				return fmt.Errorf("brokers %d and %d differ", first, id)
			}
		}
		return nil
	})
	if err != nil {
		c.t.Fatalf("mqtest: waited %v for all brokers to know %s: %v", c.patience(), subject, err)
	}
}

// followsZookeeper reports whether a broker runs, is healthy, and can reach a server of the ensemble.
func (c *Cluster) followsZookeeper(id int32) bool {
	broker := c.Broker(id)
	if broker == nil || broker.Health() != nil {
		return false
	}
	ensemble := c.Ensemble()
	return ensemble == nil || slices.ContainsFunc(ensemble.IDs(), func(server int64) bool {
		return memnet.Of(c.Network).Connects(Host(id), serverHost(server))
	})
}

// serverHost is the name of a ZooKeeper server's host on Network.
func serverHost(id int64) string { return "zk-" + strconv.FormatInt(id, 10) }
