package console

import (
	"context"
	"maps"
	"math"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// While the console has viewers, it polls the cluster about once a second. Each poll yields a sample, which all viewers
// share. Exported fields go to the browser as JSON.

// sample is the state of the cluster at one moment. It does not change once it is published. If a broker fails to
// respond, its values are taken from the previous sample.
type sample struct {
	takenAt time.Time
	status  status
	topics  map[string]*topic
	groups  map[string]*group // by displayName
	// listGroupsErr says why some coordinator has not listed its groups.
	listGroupsErr error
	// settingChanges counts the changes that viewers made before this sample. When it grows, the cached settings of
	// queues are read again.
	settingChanges int64
	// The long lists are encoded once for all viewers.
	topicRows, groupRows func() pageRows
}

// status is the summary of the cluster that every view receives.
type status struct {
	// Problem says why the rest is out of date.
	Problem string `json:"problem,omitempty"`
	// GroupsProblem says why groups may be missing. Groups and Lag are then unknown.
	GroupsProblem   string    `json:"groupsProblem,omitempty"`
	ID              string    `json:"id"`
	Controller      int32     `json:"controller"`
	Brokers         []*broker `json:"brokers,omitempty"`
	Topics          int       `json:"topics"`
	Offline         int       `json:"offline"`
	UnderReplicated int       `json:"underReplicated"`
	Groups          int       `json:"groups"`
	Stalled         int       `json:"stalled"`
	Lag             jsonInt64 `json:"lag"`  // of all groups, in records
	Rate            float64   `json:"rate"` // records appended per second, without internal topics
	Lags            trend     `json:"lags,omitempty"`
	Rates           trend     `json:"rates,omitempty"`
}

type broker struct {
	ID       int32  `json:"id"`
	Address  string `json:"address,omitempty"` // empty: it has replicas, and is not registered
	Rack     string `json:"rack,omitempty"`
	Problem  string `json:"problem,omitempty"` // why it does not answer
	Clock    string `json:"clock,omitempty"`   // how its clock differs from most others
	Leads    int    `json:"leads"`
	Replicas int    `json:"replicas"`
	InSync   int    `json:"inSync"`
}

type topic struct {
	Name            string           `json:"name"`
	Internal        bool             `json:"internal,omitempty"`
	Partitions      int              `json:"partitions"`
	Replicas        int              `json:"replicas"`
	Offline         int              `json:"offline,omitempty"`
	UnderReplicated int              `json:"underReplicated,omitempty"`
	Records         jsonInt64        `json:"records"`
	Rate            float64          `json:"rate,omitempty"`
	Readers         []*groupProgress `json:"readers,omitempty"`

	id            [16]byte
	partitionList []*partition
}

// partition is one partition in a sample. An offset that no broker has reported is unknown (-1).
type partition struct {
	Topic     string    `json:"topic"`
	Partition int32     `json:"partition"`
	Leader    int32     `json:"leader"`
	Replicas  []int32   `json:"replicas,omitempty"`
	ISR       []int32   `json:"isr,omitempty"`
	Start     jsonInt64 `json:"start"`
	End       jsonInt64 `json:"end"`

	startIsFresh, endIsFresh bool      // the offset was read for this sample, and not copied from the previous one
	endBefore                jsonInt64 // End in the previous sample, for the rate
}

func (p *partition) topicPartition() mq.TopicPartition {
	return mq.TopicPartition{Topic: p.Topic, Partition: p.Partition}
}

// hasFreshOffsets reports whether Start and End were read for this sample.
func (p *partition) hasFreshOffsets() bool { return p.startIsFresh && p.endIsFresh }

func (p *partition) underReplicated() bool { return len(p.ISR) < len(p.Replicas) }

// trend holds a figure's values in the last samples, for a chart. While all values are equal it has only one element,
// so that the row of an idle group does not change, and need not be sent again.
type trend []float64

const trendLength = 40

func (t trend) appended(value float64) trend {
	varies := slices.ContainsFunc(t, func(v float64) bool { return v != value })
	if !varies {
		return trend{value}
	}
	dropped := max(len(t)+1-trendLength, 0)
	return slices.Concat(t[dropped:], trend{value})
}

func newSample() *sample {
	s := &sample{topics: map[string]*topic{}, groups: map[string]*group{}}
	s.status = status{Topics: int(unknown), Groups: int(unknown), Lag: unknown}
	s.topicRows = sync.OnceValue(func() pageRows { return rowsOf("topic/", s.topics) })
	s.groupRows = sync.OnceValue(func() pageRows { return rowsOf("group/", s.groups) })
	return s
}

func rowsOf[T any](prefix string, all map[string]T) pageRows {
	out := make(pageRows, len(all))
	for name, row := range all {
		out[prefix+name] = encodeJSON(row)
	}
	return out
}

// newTopic returns a topic whose offsets are unknown.
func newTopic(info mq.TopicInfo) *topic {
	t := &topic{Name: info.Name, Internal: info.Internal, Partitions: len(info.Partitions), Records: unknown, id: info.ID}
	for _, in := range info.Partitions {
		t.partitionList = append(t.partitionList, &partition{
			Topic: t.Name, Partition: in.Partition, Leader: in.Leader, Replicas: in.Replicas, ISR: in.ISR,
			Start: unknown, End: unknown, endBefore: unknown,
		})
	}
	return t
}

// inheritOffsets copies the topic's offsets from the previous sample. They stand until newer ones are read.
func (t *topic) inheritOffsets(before *topic) {
	for i, old := range firstN(before.partitionList, len(t.partitionList)) {
		p := t.partitionList[i]
		p.Start = old.Start
		p.End = old.End
		if old.hasFreshOffsets() {
			p.endBefore = old.End
		}
	}
}

// partition returns nil if there is no such partition.
func (s *sample) partition(tp mq.TopicPartition) *partition {
	if t := s.topics[tp.Topic]; t != nil && tp.Partition >= 0 && int(tp.Partition) < len(t.partitionList) {
		return t.partitionList[tp.Partition]
	}
	return nil
}

// responsiveBrokers returns the registered brokers that have not failed in this sample.
func (s *sample) responsiveBrokers() []*broker {
	return slices.DeleteFunc(slices.Clone(s.status.Brokers), func(b *broker) bool { return b.Address == "" || b.Problem != "" })
}

// withProblem returns a copy of the sample that tells viewers why there is no newer one.
func (s *sample) withProblem(err error) *sample {
	stale := *s
	stale.status.Problem = errorText(err)
	return &stale
}

// takeSample polls the cluster once.
func (be *backend) takeSample(ctx context.Context) *sample {
	before, _ := be.samples.latest()
	if before == nil {
		before = newSample()
	}

	s := newSample()
	s.settingChanges = be.settingChanges.Load()
	client, err := be.sampleClient.get(ctx)
	if err != nil {
		return before.withProblem(err)
	}
	if err := s.readMetadata(ctx, client, before); err != nil {
		// All brokers that the clients know may have been replaced, so the clients start again from their seeds.
		be.sampleClient.discard()
		be.shareClient.discard()
		be.kafka.discard()
		return before.withProblem(err)
	}

	// Committed offsets are read before end offsets, so that no group seems to be past the end of a partition.
	s.readGroups(ctx, client, be.shareClient, before)
	s.readClocks(ctx, client)
	s.readOffsets(ctx, client)
	s.takenAt = time.Now()
	s.readQueues(ctx, client, before)
	s.diagnoseGroups(ctx, client, before)
	s.computeTotals(before)
	return s
}

func (s *sample) readMetadata(ctx context.Context, client *mq.Client, before *sample) error {
	ctx, cancel := context.WithTimeout(ctx, 2*requestTimeout)
	defer cancel()
	cluster, err := client.Cluster(ctx)
	if err != nil {
		return err
	}

	infos, err := client.Topics(ctx)
	if err != nil {
		return err
	}

	brokers := map[int32]*broker{}
	for _, b := range cluster.Brokers {
		brokers[b.ID] = &broker{ID: b.ID, Address: net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port))), Rack: b.Rack}
	}

	for _, info := range infos {
		t := newTopic(info)
		if old := before.topics[t.Name]; old != nil && old.id == t.id {
			t.inheritOffsets(old)
		}
		s.topics[t.Name] = t

		for _, p := range info.Partitions {
			for _, id := range p.Replicas {
				if brokers[id] == nil {
					brokers[id] = &broker{ID: id}
				}
				brokers[id].Replicas++
				brokers[id].Leads += boolToInt(p.Leader == id)
				brokers[id].InSync += boolToInt(slices.Contains(p.ISR, id))
			}
		}
	}

	s.status = status{ID: cluster.ID, Controller: cluster.Controller}
	for _, id := range slices.Sorted(maps.Keys(brokers)) {
		s.status.Brokers = append(s.status.Brokers, brokers[id])
	}
	return nil
}

func boolToInt(yes bool) int {
	if yes {
		return 1
	}
	return 0
}

// readOffsets reads the start and end offsets of the partitions whose leaders respond.
func (s *sample) readOffsets(ctx context.Context, client *mq.Client) {
	responsive := map[int32]bool{}
	for _, b := range s.responsiveBrokers() {
		responsive[b.ID] = true
	}
	var parts []*partition
	for _, t := range s.topics {
		for _, p := range t.partitionList {
			if responsive[p.Leader] {
				parts = append(parts, p)
			}
		}
	}
	readOffsetRanges(ctx, client, parts, mq.OffsetEarliest)
}

// computeTotals works out the totals of topics and of the cluster.
func (s *sample) computeTotals(before *sample) {
	all := &s.status
	seconds := max(s.takenAt.Sub(before.takenAt), time.Millisecond).Seconds()
	for _, t := range s.topics {
		var appended jsonInt64
		for _, p := range t.partitionList {
			t.Replicas = max(t.Replicas, len(p.Replicas))
			t.Offline += boolToInt(p.Leader < 0)
			t.UnderReplicated += boolToInt(p.underReplicated())
			if p.Start >= 0 {
				t.Records = t.Records.plus(p.End - p.Start)
			}
			if p.endBefore >= 0 {
				appended += max(p.End-p.endBefore, 0)
			}
		}
		if slices.ContainsFunc(t.partitionList, func(p *partition) bool { return p.Start == unknown }) {
			t.Records = unknown
		}
		t.Rate = math.Round(10*float64(appended)/seconds) / 10
		all.Offline += t.Offline
		all.UnderReplicated += t.UnderReplicated
		if !t.Internal {
			all.Topics++
			all.Rate += t.Rate
		}
	}

	s.sumGroups()
	all.Lags = before.status.Lags
	if all.Lag != unknown {
		all.Lags = all.Lags.appended(float64(all.Lag))
	}
	if !before.takenAt.IsZero() { // a rate needs two samples
		all.Rates = before.status.Rates.appended(math.Round(all.Rate))
	}
}

// sumGroups works out the totals of groups. A total of which a part cannot be read is unknown.
func (s *sample) sumGroups() {
	all := &s.status
	lagIsKnown := true
	for _, g := range s.groups {
		all.Groups++
		all.Stalled += boolToInt(g.Stall != nil)
		all.Lag = all.Lag.plus(g.Lag)
		lagIsKnown = lagIsKnown && g.readErr == nil
		for _, p := range g.positions {
			lagIsKnown = lagIsKnown && p.End != unknown
		}
	}

	if s.listGroupsErr != nil {
		all.GroupsProblem = errorText(s.listGroupsErr)
		all.Groups = int(unknown)
	}
	if s.listGroupsErr != nil || !lagIsKnown {
		all.Lag = unknown
	}
}

// awaitSample returns the latest sample, once there is one.
func (be *backend) awaitSample(ctx context.Context) (*sample, error) {
	for {
		s, published := be.samples.latest()
		if s != nil {
			return s, nil
		}
		select {
		case <-published:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
