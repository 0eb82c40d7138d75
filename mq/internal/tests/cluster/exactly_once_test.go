//go:build integration

package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// commitOffset commits, within the transaction, the offset of partition 0 of a topic for a group, and returns what the
// brokers say in the end.
func (x *txnProducer) commitOffset(name, topic string, offset int64) kerr.Code {
	x.t.Helper()
	version := int16(5)
	if !x.bumps {
		version = 3
		req := kmsg.NewPtrAddOffsetsToTxnRequest()
		req.SetVersion(3)
		req.TransactionalID, req.ProducerID, req.ProducerEpoch, req.Group = x.id, x.p.id, x.p.epoch, name
		resp := askTxn(x.rawClient, x.id, req, func(resp *kmsg.AddOffsetsToTxnResponse) int16 { return resp.ErrorCode })
		if resp.ErrorCode != 0 {
			return kerr.Code(resp.ErrorCode)
		}
	}
	req := txnCommit(version, offset)
	req.TransactionalID, req.ProducerID, req.ProducerEpoch, req.Group, req.Topics[0].Topic = x.id, x.p.id, x.p.epoch, name, topic
	for x.ctx.Err() == nil {
		if code := kerr.Code(txnCommitCode(x.ask(name, req, txnCommitCode))); code != kerr.ConcurrentTransactions {
			return code
		}
		pause(x.ctx, 10*time.Millisecond)
	}
	return kerr.RequestTimedOut
}

// stableOffset waits until no transaction may change a group's offset of partition 0 of a topic, and returns it; 0 for
// none.
func (r *rawClient) stableOffset(name, topic string) (offset int64) {
	r.t.Helper()
	req := kmsg.NewPtrOffsetFetchRequest()
	req.SetVersion(7)
	req.Group, req.RequireStable = name, true
	req.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: topic, Partitions: []int32{0}}}
	testwait.Until(r.t, "the offset is stable", func() bool {
		resp := r.ask(name, req, func(resp kmsg.Response) int16 { return resp.(*kmsg.OffsetFetchResponse).ErrorCode })
		p := resp.(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0]
		offset = max(p.Offset, 0)
		return p.ErrorCode == 0
	})
	return offset
}

// lastInSync reports whether a running broker is the only in-sync replica of some partition.
func lastInSync(c *localcluster.Cluster, id int32) bool {
	for _, p := range c.Broker(id).ReplicaHost().All() {
		if slices.Equal(c.InSync(p.Topic(), p.Key().Index), []int32{id}) {
			return true
		}
	}
	return false
}

// What is consumed, processed and produced in transactions is in the output exactly once and in order: whatever is
// aborted, whichever worker dies in the midst and has a successor, and whichever coordinator is killed.
func TestExactlyOnce(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 4))
			inBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
				c := startTestCluster(ctx, t, localcluster.Config{})
				r := newRawClient(ctx, t, c)
				defer r.close()
				r.create("in", 1, 3, nil)
				r.create("out", 2, 3, nil)
				r.awaitTopic("out")
				const total = 60
				var want [2][]string
				for i := range total {
					value := fmt.Sprint("v", i)
					r.mustProduce("in", 0, -1, records(nil, value))
					want[i%2] = append(want[i%2], "processed "+value)
				}
				down, deaths, aborts := int32(-1), 0, 0
				fault := func() { // one broker at a time is down
					if rng.IntN(6) > 0 {
						return
					}
					if down >= 0 {
						require.NoError(t, c.Restart(ctx, down))
						down = -1
						return
					}
					down = r.coordinator("g")
					if rng.IntN(2) == 0 {
						down = r.txnCoordinator("worker")
					}
					testwait.Until(t, "every partition can do without it", func() bool { return !lastInSync(c, down) })
					require.NoError(t, c.Kill(down))
					deaths++
				}
				var x *txnProducer
				for {
					if x == nil {
						x = r.newTxnProducer("worker", seed%2 == 0, time.Minute)
					}
					at := r.stableOffset("g", "in")
					if at == total {
						break
					}
					next := min(at+1+rng.Int64N(5), total)
					for i, value := range r.readCommitted("in", 0)[at:next] {
						require.Equal(t, kerr.None, x.send("out", int32(at+int64(i))%2, "processed "+value))
						fault()
					}
					require.Equal(t, kerr.None, x.commitOffset("g", "in", next))
					fault()
					switch rng.IntN(5) {
					case 0: // the worker dies, and its successor begins where the last commit was
						x = nil
						aborts++
					case 1:
						require.Equal(t, kerr.None, x.end(false))
						aborts++
					default:
						require.Equal(t, kerr.None, x.end(true))
					}
				}
				for p := range want {
					testwait.Until(t, "all is committed", func() bool { return len(r.readCommitted("out", int32(p))) >= len(want[p]) })
					require.Equal(t, want[p], r.readCommitted("out", int32(p)))
				}
				require.Positive(t, deaths)
				require.Positive(t, aborts)
			})
		})
	}
}
