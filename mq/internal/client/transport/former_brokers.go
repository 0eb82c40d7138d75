package transport

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// The view lists only the brokers that ran at the last refresh. If the others return and the listed ones stop, no
// candidate responds, although the cluster is up. So after a failed refresh the client asks the brokers that it knew
// earlier. Such a former broker must pass two checks before it becomes a candidate:
//
//   - Its address may belong to another cluster by now. A broker that knows KIP-1242 then refuses the handshake,
//     before the client logs in. Any other is recognized by the cluster id in its metadata.
//   - It may be cut off, and list only itself, so that the client would never ask the others again. A broker that has
//     lost ZooKeeper sends no digest. Apache Kafka never sends one, so the client does not search for its brokers.

// formerBrokersMax is how many former brokers the client asks. Where each restart brings a new address, most are dead.
const formerBrokersMax = 8

// listing says which broker a view last had at an address, and when.
type listing struct {
	id int32
	at time.Time
}

// searchFormerBrokers asks the former brokers in the background. One that passes the checks becomes the last responder,
// and so a candidate of the next refresh.
func (c *Cluster) searchFormerBrokers() {
	for _, addr := range c.formerBrokers() {
		c.pool.Go(func() {
			if c.hasRejoined(addr) {
				c.lastResponder.Store(&addr)
			}
		})
	}
}

// formerBrokers returns the addresses that were listed most recently, and are no candidates.
func (c *Cluster) formerBrokers() []string {
	candidates := c.candidates()
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mu.gotDigest {
		return nil
	}

	var addrs []string
	for addr := range c.mu.lastListed {
		if !slices.Contains(candidates, addr) {
			addrs = append(addrs, addr)
		}
	}
	slices.Sort(addrs)
	slices.SortStableFunc(addrs, func(a, b string) int { return c.mu.lastListed[b].at.Compare(c.mu.lastListed[a].at) })
	return addrs[:min(len(addrs), formerBrokersMax)]
}

// formerIdentity returns the broker that was last listed at an address, or the zero value.
func (c *Cluster) formerIdentity(addr string) brokerIdentity {
	c.mu.Lock()
	defer c.mu.Unlock()
	last, wasListed := c.mu.lastListed[addr]
	if !wasListed {
		return brokerIdentity{}
	}
	return brokerIdentity{c.View().ClusterID, last.id}
}

// hasRejoined reports whether the former broker at addr passes both checks.
func (c *Cluster) hasRejoined(addr string) bool {
	req := metadataRequest(nil)
	req.UnknownTags.Set(wire.DigestTag, []byte{0})
	r, err := c.pool.Request(c.pool.ctx, addr, QuickClass, req, 0)
	if err != nil {
		return false
	}

	resp := r.(*kmsg.MetadataResponse)
	sameCluster := resp.ClusterID != nil && *resp.ClusterID == c.View().ClusterID
	return sameCluster && wire.Tagged(&resp.UnknownTags, wire.DigestTag) != nil
}
