package kafkadiff

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// kafkaReleases are those of Apache Kafka that decide what is right, each for the versions that no newer one serves.
var kafkaReleases = []string{"4.4.0", "3.9.1"}

// kafkaFirstVersions are where sequences begin, if not with the first that is listed. Produce is listed from 0 on for librdkafka's sake alone,
// and offsets in znodes need an Apache Kafka on ZooKeeper: TestKafkaDiffZnodes.
var kafkaFirstVersions = map[kmsg.Key]int16{kmsg.Produce: 3, kmsg.OffsetCommit: 1, kmsg.OffsetFetch: 1}

// kafkaJudge is a release of Apache Kafka, to which ours is compared.
type kafkaJudge struct {
	release  string
	side     *harness.KafkaSide
	versions kafkaVersions // that it and ours serve
	newer    kafkaVersions // that a newer release decides
}

func (j *kafkaJudge) decides(key, version int16) bool {
	v, ok := j.newer[key]
	return !ok || version < v[0] || version > v[1]
}

// kafkaDiffWorkers is how many sequences are on their way at once: brokers spend most of their time waiting.
const kafkaDiffWorkers = 16

// kafkaDiff is what a run of sequences has met. Its workers share it.
type kafkaDiff struct {
	ours   *harness.KafkaSide
	served kafkaVersions
	judges []*kafkaJudge

	mu      sync.Mutex             // guards what follows
	runs    int                    // sequences sent
	compare map[string]int         // answers that were compared, by release
	success map[[2]int16]bool      // keys and versions
	allowed map[*kafkaDiffRule]int // differences
	found   map[string]bool        // kinds of others
}

// kafkaSequence is one to be sent to ours and to a judge.
type kafkaSequence struct {
	name  string
	judge *kafkaJudge
	steps []kafkaStep
}

// needsBrokers says that the sequence changes the configuration of brokers, so that no other can run beside it.
func (s *kafkaSequence) needsBrokers() bool {
	return slices.ContainsFunc(s.steps, func(st kafkaStep) bool { return changesBrokers(st.req) })
}

// TestKafkaDiff sends random sequences of requests, in every version that we serve, to a broker of ours and to Apache Kafka, and
// compares every field of every answer. kafkaDiffRules has the differences that are allowed. More sequences, and others:
//
//	go test -run 'TestKafkaDiff$' -v -timeout 0 -seeds 1001-6000 .
func TestKafkaDiff(t *testing.T) {
	d := startKafkaDiff(t)
	seeds := sim.Seeds(t, "1-120", "1-40")
	d.check(t, func(yield func(kafkaSequence) bool) {
		for _, j := range d.judges {
			for version := range int16(20) {
				decides := func(st kafkaStep) bool { return st.req.GetVersion() == version && j.decides(st.req.Key(), version) }
				for _, steps := range [][]kafkaStep{tourKafka(j.versions, version), tourKafkaNew(j.versions, version, j == d.judges[0])} {
					if slices.ContainsFunc(steps, decides) && !yield(kafkaSequence{fmt.Sprintf("versions near %d", version), j, steps}) {
						return
					}
				}
			}
		}
		for _, seed := range seeds {
			j := d.judges[0]
			if seed%10 == 0 {
				j = d.judges[1]
			}
			if !yield(kafkaSequence{fmt.Sprintf("seed %d", seed), j, generateKafka(j.versions, seed, 40, j == d.judges[0])}) {
				return
			}
		}
	})
	d.report(t, len(seeds) >= 1000) // as many meet all that is listed
}

func startKafkaDiff(t *testing.T) *kafkaDiff {
	d := newKafkaDiff(t, harness.StartDiffBrokers(t, 1))
	newer := kafkaVersions{}
	for _, release := range kafkaReleases {
		// With eligible leaders, which we have not, min.insync.replicas cannot be set for one broker.
		side := harness.StartKraftKafkasWith(t, release, 1, harness.KraftOptions{Newest: release == kafkaReleases[0], Feature: "eligible.leader.replicas.version=0"})
		d.judge(t, release, side, newer)
	}
	return d
}

// newKafkaDiff prepares a cluster of ours, which has no judge yet.
func newKafkaDiff(t *testing.T, ours *harness.KafkaSide) *kafkaDiff {
	d := &kafkaDiff{
		ours: ours, compare: map[string]int{}, success: map[[2]int16]bool{}, allowed: map[*kafkaDiffRule]int{}, found: map[string]bool{},
	}
	prepareKafka(d.ours)
	d.served = servedKafka(t, d.ours)
	maps.DeleteFunc(d.served, func(key int16, _ [2]int16) bool { return kafkaJudgedElsewhere[kmsg.Key(key)] != "" })
	for key, first := range kafkaFirstVersions {
		d.served[int16(key)] = [2]int16{first, d.served[int16(key)][1]}
	}
	return d
}

// judge adds a release of Apache Kafka. It decides the versions that no newer one does, which it adds to them.
func (d *kafkaDiff) judge(t *testing.T, release string, side *harness.KafkaSide, newer kafkaVersions) *kafkaJudge {
	j := &kafkaJudge{release: release, side: side, versions: kafkaVersions{}, newer: maps.Clone(newer)}
	prepareKafka(j.side)
	for key, v := range servedKafka(t, j.side) {
		ours, ok := d.served[key]
		if !ok {
			continue
		}
		if ours[1] < v[1] {
			t.Errorf("%s is served up to version %d, by Apache Kafka %s up to %d", kmsg.NameForKey(key), ours[1], release, v[1])
		}
		last := min(v[1], ours[1])
		if n, ok := newer[key]; ok {
			last = min(last, max(n[0], v[0], ours[0])) // so that this release decides as much as it can
		}
		j.versions[key] = [2]int16{max(v[0], ours[0]), last}
		if newer != nil {
			newer[key] = v
		}
	}
	d.judges = append(d.judges, j)
	return j
}

// check sends sequences, many at once, and reports differences of new kinds.
func (d *kafkaDiff) check(t *testing.T, sequences iter.Seq[kafkaSequence]) {
	todo := make(chan kafkaSequence)
	var workers sync.WaitGroup
	for worker := range kafkaDiffWorkers {
		workers.Go(func() {
			for s := range todo {
				d.checkOne(t, worker, s)
			}
		})
	}
	var alone []kafkaSequence // come last: each would have all workers wait for the slowest
	for s := range sequences {
		if s.needsBrokers() {
			alone = append(alone, s)
			continue
		}
		if d.different() >= *harness.DiffKeep {
			t.Errorf("given up before %s, after %d different differences", s.name, d.different())
			break
		}
		todo <- s
	}
	close(todo)
	workers.Wait()
	for _, s := range alone {
		if d.different() < *harness.DiffKeep {
			d.checkOne(t, 0, s)
		}
	}
}

func (d *kafkaDiff) different() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.found)
}

func (d *kafkaDiff) checkOne(t *testing.T, worker int, s kafkaSequence) {
	diffs := d.run(worker, s.judge, s.steps)
	if i := slices.IndexFunc(diffs, func(x kafkaDifference) bool { return strings.HasSuffix(x.path, "ErrorCode") }); i > 0 {
		diffs[0], diffs[i] = diffs[i], diffs[0] // it explains the others
	}
	if len(diffs) > 0 && d.note(diffs) {
		t.Errorf("%s, Apache Kafka %s, after minimising:\n%s", s.name, s.judge.release, d.minimise(worker, s.judge, s.steps, diffs[0]))
	} else if len(diffs) > 0 {
		t.Errorf("%s too: %s", s.name, diffs[0].kind())
	}
}

// note says whether the differences of a step are of a new kind. The first stands for all.
func (d *kafkaDiff) note(diffs []kafkaDifference) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	kind := diffs[0].kind()
	isNew := !d.found[kind]
	d.found[kind] = true
	return isNew
}

// servedKafka asks a broker for its versions.
func servedKafka(t *testing.T, side *harness.KafkaSide) kafkaVersions {
	r := runKafka(side, kafkaBarrier(0), "", []kafkaStep{{req: kmsg.NewPtrApiVersionsRequest()}})
	require.NotNil(t, r.answers[0], r.failures[0])
	v := kafkaVersions{}
	for _, k := range r.answers[0].(*kmsg.ApiVersionsResponse).ApiKeys {
		v[k.ApiKey] = [2]int16{k.MinVersion, k.MaxVersion}
	}
	return v
}

// summary tells what was compared and allowed.
func (d *kafkaDiff) summary(t *testing.T) {
	t.Logf("%d sequences; answers compared: %v", d.runs, d.compare)
	for i := range kafkaDiffRules {
		r := &kafkaDiffRules[i]
		t.Logf("%d times %v", d.allowed[r], r)
	}
}

// report fails if a version never had a successful answer and, after a long run, if a difference is listed that did not occur.
func (d *kafkaDiff) report(t *testing.T, long bool) {
	d.summary(t)
	for i := range kafkaDiffRules {
		if r := &kafkaDiffRules[i]; long && !r.seldom && d.allowed[r] == 0 {
			t.Errorf("listed, but did not occur: %v", r)
		}
	}
	for key, v := range d.served {
		for version := v[0]; version <= v[1]; version++ {
			if !d.success[[2]int16{key, version}] {
				t.Errorf("%s version %d never had a successful answer", kmsg.NameForKey(key), version)
			}
		}
	}
}

// run sends a sequence to both, and returns the differences that are not allowed.
func (d *kafkaDiff) run(worker int, j *kafkaJudge, steps []kafkaStep) []kafkaDifference {
	prefix := d.prefix()
	var ours, theirs *kafkaRun
	var both sync.WaitGroup
	both.Go(func() { ours = runKafka(d.ours, kafkaBarrier(worker), prefix, steps) })
	both.Go(func() { theirs = runKafka(j.side, kafkaBarrier(worker), prefix, steps) })
	both.Wait()
	return d.differences(j, ours, theirs)
}

// prefix begins the names of another sequence.
func (d *kafkaDiff) prefix() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.runs++
	return fmt.Sprintf("d%07d-", d.runs)
}

// differences compares all answers, until what has changed differs, and returns what is not allowed of the first that has such.
func (d *kafkaDiff) differences(j *kafkaJudge, ours, theirs *kafkaRun) (found []kafkaDifference) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for i, st := range ours.steps {
		if st.req == nil || st.noAnswer || !j.decides(st.req.Key(), st.req.GetVersion()) {
			continue
		}
		d.compare[j.release]++
		if version := [2]int16{st.req.Key(), st.req.GetVersion()}; !d.success[version] {
			d.success[version] = theirs.fields(i).successful() && ours.fields(i).successful()
		}
		parted := false
		diffs := ours.differences(theirs, i)
		for _, x := range diffs {
			if rule := x.allowed(diffs); rule != nil {
				d.allowed[rule]++
			} else {
				found = append(found, x)
			}
			parted = parted || x.parts()
		}
		if parted || len(found) > 0 { // what follows from a difference tells nothing new
			break
		}
	}
	return found
}

// minimise drops steps as long as a difference of the same kind stays, and tells what is left.
func (d *kafkaDiff) minimise(worker int, j *kafkaJudge, steps []kafkaStep, diff kafkaDifference) string {
	deadline := time.Now().Add(10 * time.Second)
	steps = steps[:diff.step+1]
	for size := len(steps) / 2; size >= 1; size /= 2 {
		for at := 0; at+size < len(steps) && time.Now().Before(deadline); {
			candidate := slices.Concat(steps[:at], steps[at+size:])
			found := d.run(worker, j, candidate)
			if i := slices.IndexFunc(found, func(e kafkaDifference) bool { return e.kind() == diff.kind() }); i >= 0 {
				steps = candidate[:found[i].step+1]
			} else {
				at += size
			}
		}
	}
	var out strings.Builder
	out.WriteString(showKafkaSteps(steps))
	found := d.run(worker, j, steps)
	for _, e := range found {
		fmt.Fprintln(&out, &e)
	}
	if len(found) == 0 {
		fmt.Fprintln(&out, "not again; at first", &diff)
	}
	return out.String()
}
