package faults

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

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// brokerProcess is testdata/upgrade/broker.
type brokerProcess struct {
	*harness.Program
	id        int32
	path, dir string
	addr      string
}

// brokerCluster is three of them on an ensemble of processes.
type brokerCluster struct {
	*harness.KafkaTarget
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
		KafkaTarget: &harness.KafkaTarget{Name: "processes", Brokers: 3, Replication: 3, Lacks: map[string]string{}},
	}
	for i, port := range harness.FreePorts(t, c.Brokers) {
		m := &brokerProcess{id: int32(i + 1), dir: t.TempDir(), addr: fmt.Sprintf("127.0.0.1:%d", port)}
		c.members = append(c.members, m)
		c.Seeds = append(c.Seeds, m.addr)
	}
	c.start(b, c.members...)
	cl := c.Connect(t)
	for _, m := range c.members {
		harness.Eventually(t, "each broker, and so the controller, knows the others", func() bool {
			_, _ = cl.Cluster(harness.Context(t)) // so that the client knows them
			resp, err := cl.RoundTrip(harness.Context(t), m.id, &kmsg.MetadataRequest{Version: 8})
			return err == nil && len(resp.(*kmsg.MetadataResponse).Brokers) == c.Brokers
		})
	}
	return c
}

// start starts brokers on their directories, and waits until they serve.
func (c *brokerCluster) start(b build, members ...*brokerProcess) {
	c.t.Helper()
	for _, m := range members {
		c.launch(b, m)
	}
	for _, m := range members {
		require.True(c.t, m.Serves(c.t), "%s ended: %s", m.path, m.Said())
	}
}

func (c *brokerCluster) launch(b build, m *brokerProcess) {
	c.t.Helper()
	m.path = b.broker
	args := []string{"-id", fmt.Sprint(m.id), "-listen", m.addr, "-data", filepath.Join(m.dir, "data"), "-zookeeper", strings.Join(c.ensemble.addrs(), ",")}
	m.Program = harness.StartProgram(c.t, filepath.Join(m.dir, "log"), m.path, append(args, c.flags...)...)
}

// restart stops everything and starts it as b: the brokers first, and last.
func (c *brokerCluster) restart(b build) {
	c.t.Helper()
	for _, m := range c.members {
		m.Stop(c.t)
	}
	for _, m := range c.ensemble.members {
		m.Stop(c.t)
	}
	for _, m := range c.ensemble.members {
		m.start(c.t, b)
	}
	c.ensemble.serve(c.ensemble.members...)
	c.start(b, c.members...)
}

// goesOn waits until every workload has been answered for a while, and has all its
// replicas in sync: then the next broker may go.
func (c *brokerCluster) goesOn(loads ...*harness.Workload) {
	c.t.Helper()
	for _, w := range loads {
		w.AwaitAcks(100)
		w.AwaitISR(c.KafkaTarget)
	}
}

// franzWorkload is what startWorkload begins, done by franz-go.
func (c *brokerCluster) franzWorkload(partitions int) *harness.Workload {
	t := c.t
	w := &harness.Workload{T: t, Cl: c.Connect(t), Acked: make(map[string]mq.TopicPartition), Offsets: make(map[string]int64), Seen: make(map[string]int)}
	w.Topic = c.Topic(t, w.Cl, partitions, "min.insync.replicas", "2")
	ctx, cancel := context.WithCancel(t.Context())
	w.Stop = cancel
	p := c.Franz(t, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MaxBufferedRecords(1000))
	w.Producers.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			r := &kgo.Record{Topic: w.Topic, Partition: int32(i % partitions), Value: fmt.Appendf(nil, "%08d", i)}
			p.Produce(t.Context(), r, func(r *kgo.Record, err error) {
				w.Done(&mq.Record{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Value: r.Value}, err)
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
	t.Cleanup(w.Producers.Wait)
	for range 2 {
		cl := c.Franz(t, kgo.ConsumerGroup("g-"+w.Topic), kgo.ConsumeTopics(w.Topic), kgo.HeartbeatInterval(200*time.Millisecond), kgo.AutoCommitInterval(100*time.Millisecond))
		w.Consumers.Go(func() {
			for !c.took(w, cl.PollFetches(context.Background())) {
			}
		})
	}
	return w
}

// took notes what a consumer of franz-go was given, and says whether it is closed.
func (c *brokerCluster) took(w *harness.Workload, fetches kgo.Fetches) (closed bool) {
	w.Mu.Lock()
	defer w.Mu.Unlock()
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
			w.Failed = append(w.Failed, fmt.Errorf("fetch: %w", e.Err))
		}
	}
	fetches.EachRecord(func(r *kgo.Record) { w.Seen[string(r.Value)]++ })
	return false
}

// check ends the workloads, and compares what was acknowledged with what there is.
func (c *brokerCluster) check(loads ...*harness.Workload) {
	c.t.Helper()
	for _, w := range loads {
		w.Check()
	}
	c.t.Logf("members of franz-go had to join again %d times", c.rejoined.Load())
}
