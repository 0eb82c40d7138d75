package interop

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// brokerProcess is testdata/upgrade/broker.
type brokerProcess struct {
	*program
	id        int32
	path, dir string
	addr      string
}

// brokerCluster is three of them on an ensemble of processes.
type brokerCluster struct {
	*kafkaTarget
	t        *testing.T
	ensemble *ensemble
	members  []*brokerProcess
	flags    []string     // of every broker
	rejoined atomic.Int64 // how often a member of franz-go's groups said that it has to join again, which it does
}

func startBrokers(t *testing.T, b build, flags ...string) *brokerCluster {
	t.Helper()
	c := &brokerCluster{
		t: t, ensemble: startMembers(t, 3, b), flags: flags,
		kafkaTarget: &kafkaTarget{name: "processes", brokers: 3, replication: 3, lacks: map[string]string{}},
	}
	for i, port := range freePorts(t, c.brokers) {
		m := &brokerProcess{id: int32(i + 1), dir: t.TempDir(), addr: fmt.Sprintf("127.0.0.1:%d", port)}
		c.members = append(c.members, m)
		c.seeds = append(c.seeds, m.addr)
	}
	c.start(b, c.members...)
	cl := c.connect(t)
	for _, m := range c.members {
		eventually(t, "each broker, and so the controller, knows the others", func() bool {
			_, _ = cl.Cluster(testContext(t)) // so that the client knows them
			resp, err := cl.RoundTrip(testContext(t), m.id, &kmsg.MetadataRequest{Version: 8})
			return err == nil && len(resp.(*kmsg.MetadataResponse).Brokers) == c.brokers
		})
	}
	return c
}

// start starts brokers on their directories, and waits until they serve.
func (c *brokerCluster) start(b build, members ...*brokerProcess) {
	c.t.Helper()
	for _, m := range members {
		m.path = b.broker
		args := []string{"-id", fmt.Sprint(m.id), "-listen", m.addr, "-data", filepath.Join(m.dir, "data"), "-zookeeper", strings.Join(c.ensemble.addrs(), ",")}
		m.program = startProgram(c.t, filepath.Join(m.dir, "log"), m.path, append(args, c.flags...)...)
	}
	for _, m := range members {
		require.True(c.t, m.serves(c.t), "%s ended: %s", m.path, m.said())
	}
}

// restart stops everything and starts it as b: the brokers first, and last.
func (c *brokerCluster) restart(b build) {
	c.t.Helper()
	for _, m := range c.members {
		m.stop(c.t)
	}
	for _, m := range c.ensemble.members {
		m.stop(c.t)
	}
	for _, m := range c.ensemble.members {
		m.start(c.t, b)
	}
	c.ensemble.serve(c.ensemble.members...)
	c.start(b, c.members...)
}

// goesOn waits until every workload has been answered for a while, and has all its
// replicas in sync: then the next broker may go.
func (c *brokerCluster) goesOn(loads ...*workload) {
	c.t.Helper()
	for _, w := range loads {
		w.awaitAcks(100)
		w.awaitISR(c.kafkaTarget)
	}
}

// franzWorkload is what startWorkload begins, done by franz-go.
func (c *brokerCluster) franzWorkload(partitions int) *workload {
	t := c.t
	w := &workload{t: t, cl: c.connect(t), acked: make(map[string]mq.TopicPartition), offsets: make(map[string]int64), seen: make(map[string]int)}
	w.topic = c.topic(t, w.cl, partitions, "min.insync.replicas", "2")
	ctx, cancel := context.WithCancel(t.Context())
	w.stop = cancel
	p := c.franz(t, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MaxBufferedRecords(1000))
	w.producers.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			r := &kgo.Record{Topic: w.topic, Partition: int32(i % partitions), Value: fmt.Appendf(nil, "%08d", i)}
			p.Produce(t.Context(), r, func(r *kgo.Record, err error) {
				w.done(&mq.Record{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Value: r.Value}, err)
			})
			if i%20 == 0 {
				select {
				case <-time.After(time.Millisecond):
				case <-ctx.Done():
				}
			}
		}
		if err := p.Flush(t.Context()); err != nil {
			t.Error("flush:", err)
		}
	})
	t.Cleanup(w.producers.Wait)
	for range 2 {
		cl := c.franz(t, kgo.ConsumerGroup("g-"+w.topic), kgo.ConsumeTopics(w.topic), kgo.HeartbeatInterval(200*time.Millisecond), kgo.AutoCommitInterval(100*time.Millisecond))
		w.consumers.Go(func() {
			for !c.took(w, cl.PollFetches(context.Background())) {
			}
		})
	}
	return w
}

// took notes what a consumer of franz-go was given, and says whether it is closed.
func (c *brokerCluster) took(w *workload, fetches kgo.Fetches) (closed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range fetches.Errors() {
		var session *kgo.ErrGroupSession
		var hungUp *kgo.ErrFirstReadEOF
		switch {
		case errors.Is(e.Err, kgo.ErrClientClosed):
			return true
		case errors.As(e.Err, &session):
			c.rejoined.Add(1)
		case errors.As(e.Err, &hungUp): // a broker ended between accepting a connection and its first answer; franz-go dials again
		default:
			w.failed = append(w.failed, fmt.Errorf("fetch: %w", e.Err))
		}
	}
	fetches.EachRecord(func(r *kgo.Record) { w.seen[string(r.Value)]++ })
	return false
}

// check ends the workloads, and compares what was acknowledged with what there is.
func (c *brokerCluster) check(loads ...*workload) {
	c.t.Helper()
	for _, w := range loads {
		w.check()
	}
	c.t.Logf("members of franz-go had to join again %d times", c.rejoined.Load())
}
