package kafkadiff

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// TestKafkaDiffCluster does as TestKafkaDiff, with three brokers on either side. In the midst of the sequences a broker is killed, or
// stopped, and later it is back. Which one it is follows from the seed of the first sequence.
func TestKafkaDiffCluster(t *testing.T) {
	if testing.Short() {
		t.Skip("starts three JVMs")
	}
	release := kafkaReleases[0]
	d := newKafkaDiff(t, harness.StartDiffBrokers(t, 3))
	j := d.judge(t, release, harness.StartKraftKafkas(t, release, 3), nil)
	const atOnce = 24
	seeds := sim.Seeds(t, "1-48", "1-48")
	n := len(seeds)
	for first := 0; first < n; first += atOnce {
		sequences := make([]kafkaSequence, min(atOnce, n-first))
		for i := range sequences {
			seed := seeds[first+i]
			sequences[i] = kafkaSequence{fmt.Sprintf("seed %d", seed), j, generateKafkaCluster(j.versions, seed, outagePart*3)}
		}
		d.outage(t, sequences, 2+int32(first/atOnce%2), first/atOnce%4 < 2)
		require.Less(t, d.different(), *harness.DiffKeep, "different differences")
	}
	d.summary(t)
}

// outagePart is how many steps a sequence has before a broker goes, while it is gone, and afterwards.
const outagePart = 16

// outage sends sequences. All of them have a broker go after their first part, and come back after their second one.
func (d *kafkaDiff) outage(t *testing.T, sequences []kafkaSequence, broker int32, kill bool) {
	j := sequences[0].judge
	var both sync.WaitGroup
	var ended atomic.Int32 // a side whose broker does not come back gives up
	runs := map[*harness.KafkaSide][]*kafkaRun{}
	for i, s := range sequences {
		prefix := d.prefix()
		for _, side := range []*harness.KafkaSide{d.ours, j.side} {
			runs[side] = append(runs[side], newKafkaRun(side, kafkaBarrier(i%kafkaDiffWorkers), prefix, s.steps))
		}
	}
	for side, runs := range runs {
		both.Go(func() {
			inParts(runs, func(r *kafkaRun) { r.part(0, outagePart) })
			side.Down.Store(broker)
			if kill {
				side.Kill(broker)
			} else {
				side.Stop(broker)
			}
			awaitMembers(side, len(side.Addrs)-1)
			inParts(runs, func(r *kafkaRun) { r.part(outagePart, 2*outagePart) })
			side.Start(broker)
			side.Down.Store(0)
			awaitMembers(side, len(side.Addrs))
			inParts(runs, func(r *kafkaRun) { r.part(2*outagePart, len(r.steps)) })
			inParts(runs, (*kafkaRun).end)
			ended.Add(1)
		})
	}
	both.Wait()
	if ended.Load() != 2 {
		t.FailNow()
	}
	for i, s := range sequences {
		diffs := d.differences(j, runs[d.ours][i], runs[j.side][i])
		if len(diffs) > 0 && d.note(diffs) {
			t.Errorf("%s, Apache Kafka %s, broker %d goes before step %d (killed: %t) and is back before step %d:\n%s%v",
				s.name, j.release, broker, outagePart, kill, 2*outagePart, showKafkaSteps(s.steps[:diffs[0].step+1]), &diffs[0])
		}
	}
}

// inParts has each of the workers look after the runs that share its barrier.
func inParts(runs []*kafkaRun, do func(*kafkaRun)) {
	var workers sync.WaitGroup
	for worker := range kafkaDiffWorkers {
		workers.Go(func() {
			for i := worker; i < len(runs); i += kafkaDiffWorkers {
				if len(runs[i].leaders) > 0 {
					runs[i].follow() // what the last part has not seen: a broker has gone, or is back
				}
				do(runs[i])
			}
		})
	}
	workers.Wait()
}

// awaitMembers waits until all brokers that are up know n brokers, in sync wherever they should be, and groups can be used.
func awaitMembers(side *harness.KafkaSide, n int) {
	r := newKafkaRun(side, kafkaBarrier(0), "", nil)
	defer r.end()
	settled := func(broker int32) bool {
		m, ok := ask[*kmsg.MetadataResponse](r, broker, kafkaVersion(kafkaMetadata(), 8))
		if !ok || len(m.Brokers) != n {
			return false
		}
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				if p.Leader < 0 && n == len(side.Addrs) || p.Leader >= 0 && len(p.ISR) != len(p.Replicas)-len(p.OfflineReplicas) {
					return false
				}
			}
		}
		return true
	}
	for _, broker := range side.Up() {
		for range attempts(time.Minute) {
			if settled(broker) {
				break
			}
		}
	}
	r.awaitGroups()
}

// generateKafkaCluster draws a sequence for three brokers. What they would choose by themselves it says: replicas, and whom to ask.
func generateKafkaCluster(versions kafkaVersions, seed uint64, n int) []kafkaStep {
	g := &kafkaGen{versions: versions, members: map[string]map[int]bool{}, synced: true}
	g.rng = rand.New(rand.NewPCG(seed, 13))
	g.add(0, g.replicated("§a", 2))
	for len(g.steps) < n {
		first := len(g.steps)
		g.drawCluster()
		g.steps = slices.DeleteFunc(g.steps, func(st kafkaStep) bool { // brokers list the groups that they happen to coordinate
			_, ok := st.req.(*kmsg.ListGroupsRequest)
			return ok
		})
		joins := slices.ContainsFunc(g.steps[first:], func(st kafkaStep) bool { _, ok := st.req.(*kmsg.JoinGroupRequest); return ok })
		if joins && first/outagePart != (len(g.steps)-1)/outagePart {
			g.steps = g.steps[:first] // what a group does not keep may be lost in the midst of it, if its coordinator is the one to go
		}
		for i := range g.steps[first:] {
			if g.chance(20) {
				g.steps[first+i].broker = 1 + int32(g.rng.IntN(3))
			}
		}
	}
	return g.steps
}

func (g *kafkaGen) drawCluster() {
	slot := g.rng.IntN(3)
	switch n := g.rng.IntN(100); {
	case n < 28:
		b := kafkaBatch{records: pick(g2(g), 1, 2, 3), at: int64(g.rng.IntN(20))}
		if g.chance(20) {
			g.add(slot, kafkaInitProducer(-1, -1))
			b.pid = -100 - int64(slot)
		}
		g.add(slot, kafkaProduce(pick[int16](g2(g), -1, -1, -1, -1, 1), g.topic(), g.partition(), b.bytes()))
	case n < 40:
		g.add(slot, g.fetch())
	case n < 48:
		g.add(slot, kafkaListOffsets(g.topic(), g.partition(), pick[int64](g2(g), -1, -2, kafkaTime+3), g.epoch()))
	case n < 58:
		g.metadata(slot)
	case n < 64:
		g.add(slot, kafkaLeaderEpoch(g.topic(), g.partition(), g.epoch(), pick[int32](g2(g), 0, 1, 2, 3)))
	case n < 66: // with replicas that the brokers choose
		r := kafkaCreate("§b", 2, pick[int16](g2(g), 2, 3, 3, 4))
		r.ValidateOnly = true
		if g.add(slot, r); r.Version == 0 {
			r.Version = 1
		}
	case n < 72:
		g.add(slot, g.replicated(g.topic(), 1+g.rng.IntN(2)))
	case n < 74:
		g.add(slot, kafkaDelete(g.topic()))
	case n < 77:
		r := kafkaCreatePartitions(g.topic(), 3, g.chance(20)).(*kmsg.CreatePartitionsRequest)
		a := kmsg.NewCreatePartitionsRequestTopicAssignment()
		a.Replicas = g.replicas(pick(g2(g), 1, 2, 3, 3))
		r.Topics[0].Assignment = append(r.Topics[0].Assignment, a)
		g.add(slot, r)
	case n < 80:
		g.add(slot, kafkaDeleteRecords(g.topic(), g.partition(), pick[int64](g2(g), 0, 1, 2, -1)))
	case n < 87:
		g.add(slot, kafkaElect(pick[int8](g2(g), 0, 0, 0, 1), g.topic(), g.partition()))
	case n < 90:
		g.add(slot, kafkaIncrementalConfigs(kmsg.ConfigResourceTypeTopic, g.topic(), 0, "min.insync.replicas", new(pick(g2(g), "1", "2", "3"))))
	case n < 92:
		g.add(slot, pick[kmsg.Request](g2(g), kafkaDescribeCluster(false), kafkaDescribeTopics(2000, g.topic())))
	case n < 96:
		g.groups(slot)
	default:
		g.offsets(slot)
	}
}

// replicated creates a topic whose replicas are given.
func (g *kafkaGen) replicated(topic string, partitions int) kmsg.Request {
	r := kafkaCreate(topic, -1, -1, "min.insync.replicas", pick(g2(g), "1", "1", "2", "3"))
	factor := pick(g2(g), 1, 2, 3, 3, 3)
	for i := range partitions {
		a := kmsg.NewCreateTopicsRequestTopicReplicaAssignment()
		a.Partition, a.Replicas = int32(i), g.replicas(factor)
		r.Topics[0].ReplicaAssignment = append(r.Topics[0].ReplicaAssignment, a)
	}
	return r
}

func (g *kafkaGen) replicas(n int) []int32 {
	all := []int32{1, 2, 3}
	g.rng.Shuffle(len(all), func(i, k int) { all[i], all[k] = all[k], all[i] })
	return all[:n]
}
