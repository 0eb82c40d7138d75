package mq

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// The versions of ApiVersions that a connection begins with.
const (
	helloVersion        = 3
	helloExpectsVersion = 5 // names the cluster and broker that the client expects (KIP-1242)
)

// expectedBroker is the broker that a connection is meant for. The zero value is any.
type expectedBroker struct {
	cluster string
	id      int32
}

// expected returns the broker that the metadata have at a connection's address. A seed may be any broker for the requests that bring new
// metadata: that is how the client finds its way again when all its addresses are out of date.
func (c *Client) expected(key connKey) expectedBroker {
	if key.lane == quickLane && slices.Contains(c.cfg.Seeds, key.addr) {
		return expectedBroker{}
	}
	v := c.meta.current()
	var found expectedBroker
	for id := range v.brokers {
		if addr, _ := v.addr(id); addr != key.addr {
			continue
		}
		if found.cluster != "" { // a proxy stands for several
			return expectedBroker{}
		}
		found = expectedBroker{v.clusterID, id}
	}
	return found
}

// name puts the expectation into a request, and returns the version to send it in.
func (e expectedBroker) name(req *kmsg.ApiVersionsRequest, version int16) int16 {
	if e.cluster == "" || version < helloVersion {
		return version
	}
	req.ClusterID, req.NodeID = &e.cluster, e.id
	return helloExpectsVersion
}

// missing is the error of a connection that has reached another broker. As with a broker that is down, callers get new metadata and try again.
func (e expectedBroker) missing(addr string) error {
	return fmt.Errorf("mq: %s is not broker %d of cluster %s any more: %w", addr, e.id, e.cluster, ErrBrokerNotAvailable)
}
