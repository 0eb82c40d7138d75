package kafkadiff

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// TestKafkaDiffOld asks Apache Kafka 2.8, on a ZooKeeper of ours, about what we answer otherwise than newer releases: where
// kafkaDiffRules says that it is as in 2.8, it must be.
func TestKafkaDiffOld(t *testing.T) {
	if testing.Short() {
		t.Skip("starts three JVMs")
	}
	jars := harness.MavenJars(t, "kafka-"+harness.OldKafka, strings.ReplaceAll(harness.KafkaPOM, "2.7.1", harness.OldKafka))
	d := startKafkaDiff(t)
	ens, err := zk.StartEnsemble(harness.Context(t), zk.EnsembleConfig{Servers: 1, Network: &harness.TCPNetwork{}})
	require.NoError(t, err)
	t.Cleanup(func() { ens.Close() })
	old := d.judge(t, harness.OldKafka, &harness.KafkaSide{Addrs: harness.StartApacheKafkaOf(t, jars, 1, ens.Addrs()[0]+"/kafka").Seeds}, nil)
	asked := 0
	for _, newer := range d.judges[:len(kafkaReleases)] {
		for version := range int16(20) {
			asked += d.askOld(t, newer, old, tourKafka(newer.versions, version))
		}
	}
	require.Positive(t, asked)
	t.Logf("%d fields are as in Apache Kafka %s", asked, harness.OldKafka)
}

// askOld sends a sequence to all three, and returns how many fields differ from the newer release because they are as in the old one.
func (d *kafkaDiff) askOld(t *testing.T, newer, old *kafkaJudge, steps []kafkaStep) (asked int) {
	steps = slices.DeleteFunc(steps, func(st kafkaStep) bool { // groups are as in newer releases
		_, ok := kafkaGroupIn(st.req)
		return ok || st.req.GetVersion() > old.versions[st.req.Key()][1]
	})
	runs := make([]*kafkaRun, 3)
	prefix := d.prefix()
	var all sync.WaitGroup
	for i, side := range []*harness.KafkaSide{d.ours, newer.side, old.side} {
		all.Go(func() { runs[i] = runKafka(side, kafkaBarrier(0), prefix, steps) })
	}
	all.Wait()
	for i, st := range steps {
		if !newer.decides(st.req.Key(), st.req.GetVersion()) {
			continue
		}
		fromNewer, fromOld := runs[0].differences(runs[1], i), runs[0].differences(runs[2], i)
		for _, x := range fromNewer {
			if rule := x.allowed(fromNewer); rule == nil || !rule.old {
				continue
			}
			asked++
			for _, o := range fromOld {
				if o.path == x.path && !d.found[o.kind()] {
					d.found[o.kind()] = true
					t.Errorf("%s version %d differs from %s and from %s in %s: %q, and not %q or %q",
						o.api, o.version, newer.release, harness.OldKafka, o.path, o.ours, x.theirs, o.theirs)
				}
			}
		}
	}
	return asked
}

// TestKafkaDiffZnodes compares OffsetCommit and OffsetFetch 0 with the last release of Apache Kafka that runs on ZooKeeper.
func TestKafkaDiffZnodes(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a JVM")
	}
	release := kafkaReleases[1]
	jars := harness.MavenJars(t, "kafka-"+release, strings.ReplaceAll(harness.KafkaPOM, "2.7.1", release))
	ens, err := zk.StartEnsemble(harness.Context(t), zk.EnsembleConfig{Servers: 1, Network: &harness.TCPNetwork{}})
	require.NoError(t, err)
	t.Cleanup(func() { ens.Close() })
	d := newKafkaDiff(t, harness.StartDiffBrokers(t, 1))
	j := d.judge(t, release, &harness.KafkaSide{Addrs: harness.StartApacheKafkaOf(t, jars, 1, ens.Addrs()[0]).Seeds}, nil)
	j.versions[int16(kmsg.CreateTopics)] = [2]int16{0, 0}
	d.check(t, func(yield func(kafkaSequence) bool) {
		for seed := range uint64(20) {
			g := &kafkaGen{versions: j.versions}
			g.rng = rand.New(rand.NewPCG(seed, 14))
			g.add(0, kafkaCreate("§a", 2, 1))
			for range 30 {
				note := pick(g2(g), nil, nil, new("note"), new(strings.Repeat("n", 5000)))
				req := pick(g2(g), kafkaCommit(g.group(), "", -1, g.topic(), g.partition(), g.offset(), note), kafkaOffsets(g.group(), false, g.topic()))
				g.add(0, req).req.SetVersion(pick[int16](g2(g), 0, 0, 0, 1)) // neither sees the other's offsets
			}
			g.add(0, kafkaCommit("§last", "", -1, "§a", 1, 42, nil)).req.SetVersion(0)
			if !yield(kafkaSequence{fmt.Sprint("seed ", seed), j, g.steps}) {
				return
			}
		}
	})
	require.True(t, d.success[[2]int16{int16(kmsg.OffsetCommit), 0}] && d.success[[2]int16{int16(kmsg.OffsetFetch), 0}])
	cl, err := ens.Connect(harness.Context(t))
	require.NoError(t, err)
	defer cl.Close()
	data, _, err := cl.Get(harness.Context(t), "/consumers/d0000001-last/offsets/d0000001-a/1")
	require.NoError(t, err)
	require.Equal(t, "42", string(data), "Apache's path and format, which TestOffsetsInZnodes asks of ours")
}
