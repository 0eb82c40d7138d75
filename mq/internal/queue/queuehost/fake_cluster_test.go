package queuehost

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/slowclock"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata/metadatatest"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// The service under test is that of broker self, which leads all topics but perhaps the store's.
const self, other int32 = 1, 2

// fakeCluster is the Cluster and the backend.Logs of two services. Each topic has one partition. The queue "q" is
// declared on the topic "jobs".
type fakeCluster struct {
	*testing.T
	*metadatatest.Cluster
	backend.Logs
	s        *Service
	services map[int32]*Service
	logs     map[string]*fakeLog

	settings     sync.Map // of share.Settings, by group
	otherIsDown  atomic.Bool
	confirmsLead atomic.Bool
	consumedTo   atomic.Pointer[int64] // a consumer group's position in "jobs"
	produceCode  atomic.Int32          // with which produce requests fail

	mu       sync.Mutex
	logText  strings.Builder
	produced []batch.Header // of all attempts
	marks    []share.LetterMarks
}

// withCluster runs a test in virtual time, with the store on a given broker.
func withCluster(t *testing.T, store int32, test func(*fakeCluster)) {
	withClusterOn(t, nil, store, test)
}

// withClusterOn is withCluster on a machine whose clock the test may set. With nil, it cannot.
func withClusterOn(t *testing.T, machine *clock.Machine, store int32, test func(*fakeCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &fakeCluster{T: t, Cluster: metadatatest.New(t, self, other), services: map[int32]*Service{}, logs: map[string]*fakeLog{}}
		for _, topic := range []string{"jobs", "dead", delay.Topic, topicname.ShareState, topicname.Offsets} {
			c.AddTopic(topic, 1, self)
			c.logs[topic] = &fakeLog{openFrom: share.Never, watchers: map[backend.Watcher]bool{}}
		}
		c.SetISR(topicname.ShareState, 0, store)

		var wall *clock.Clock
		if machine != nil {
			wall = clock.New(machine, slog.New(slog.DiscardHandler))
			wall.Resume(slowclock.Record{})
			wall.Asked(0)
		}
		for _, id := range []int32{self, other} {
			c.services[id] = Start(t.Context(), Config{
				Self: id, Cluster: c, Logs: c, GroupsMax: 100, SessionsMax: 10, CacheBytesMax: 1 << 20, Clock: wall,
				Logger:     slog.New(slog.NewTextHandler(c, nil)),
				CatchUp:    func(context.Context, string) {},
				StillLeads: func(context.Context, string, int32, int32) bool { return c.confirmsLead.Load() },
			})
			t.Cleanup(c.services[id].Close)
		}
		c.s = c.services[self]
		c.services[store].Stores.Lead(0, epochLog{c.logs[topicname.ShareState]}, 0)
		c.s.LeadDelays(c.logs[delay.Topic], epochLog{c.logs[delay.Topic]}, 0)
		c.configureTopic("dead", share.KeyTakesLetters, "true")
		c.declare("q", func(*share.Settings) {})
		test(c)
	})
}

const lockDuration = 30 * time.Second

func (c *fakeCluster) Settings(_ *metadata.Image, group string) *share.Settings {
	if set, ok := c.settings.Load(group); ok {
		return new(set.(share.Settings))
	}
	return &share.Settings{
		Start: share.Earliest, Committed: true, DeliveriesMax: 5, LockDuration: lockDuration.Milliseconds(), LocksMax: 100,
		Renew: true,
	}
}

func (*fakeCluster) Rules(_ *metadata.Image, t *metadata.Topic) Rules {
	bytesMax, _ := strconv.Atoi(cmp.Or(t.Config["max.message.bytes"], "4096"))
	return Rules{BatchBytesMax: bytesMax, NeedsKeys: t.Config["cleanup.policy"] == "compact", Deletes: true, DeletesFinished: share.DeletesFinished(t.Config)}
}

func (*fakeCluster) Create(context.Context, string) kerr.Code { return kerr.PolicyViolation }

func (c *fakeCluster) AddLetterSources(_ context.Context, topic, sources string) kerr.Code {
	c.configureTopic(topic, share.KeyLetterSources, sources)
	return kerr.None
}

func (c *fakeCluster) RaiseBatchBytesMax(_ context.Context, topic string, size int) kerr.Code {
	c.configureTopic(topic, "max.message.bytes", strconv.Itoa(size))
	return kerr.None
}

func (c *fakeCluster) Positions(_ map[string]int32, _ string, keep func(string, string, int32, int64)) []int32 {
	if offset := c.consumedTo.Load(); offset != nil {
		keep("readers", "jobs", 0, *offset)
	}
	return []int32{0}
}

func (c *fakeCluster) LetterMarks(string, share.Part) []share.LetterMarks {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.marks)
}

func (c *fakeCluster) Ask(_ context.Context, broker int32, req kmsg.Request) (kmsg.Response, error) {
	if broker == other && c.otherIsDown.Load() {
		return nil, errors.New("connection refused")
	}
	switch req := req.(type) {
	case *kmsg.WriteShareGroupStateRequest:
		return servePeer(c.services[broker], req)
	case *kmsg.ProduceRequest:
		return c.serveProduce(req.Topics[0])
	case *kmsg.DescribeConfigsRequest:
		sources := c.topicConfig(req.Resources[0].ResourceName)[share.KeyLetterSources]
		configs := []kmsg.DescribeConfigsResponseResourceConfig{{Value: &sources}}
		return &kmsg.DescribeConfigsResponse{Resources: []kmsg.DescribeConfigsResponseResource{{Configs: configs}}}, nil
	}
	return nil, errors.ErrUnsupported
}

func servePeer(s *Service, req *kmsg.WriteShareGroupStateRequest) (kmsg.Response, error) {
	resp := new(kmsg.WriteShareGroupStateResponse)
	var query share.NeedsQuery
	if json.Unmarshal(wire.Tagged(&req.UnknownTags, wire.NeedsQueryTag), &query) == nil {
		needs, err := json.Marshal(s.QueryNeeds(&query))
		resp.UnknownTags.Set(wire.NeedsQueryTag, needs)
		return resp, err
	}

	call, err := share.ParseCall(wire.Tagged(&req.UnknownTags, wire.StoreCallTag))
	if err != nil {
		return nil, err
	}
	encoded := make(chan []byte, 1)
	s.Serve(&call, func(r share.Response) { encoded <- r.Encode() })
	resp.UnknownTags.Set(wire.StoreCallTag, <-encoded)
	return resp, nil
}

func (c *fakeCluster) serveProduce(to kmsg.ProduceRequestTopic) (kmsg.Response, error) {
	h, err := batch.Check(to.Partitions[0].Records)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	c.produced = append(c.produced, h)
	c.mu.Unlock()

	result := []kmsg.ProduceResponseTopicPartition{{ErrorCode: int16(c.produceCode.Load())}}
	if result[0].ErrorCode == 0 {
		c.logs[to.Topic].add(to.Partitions[0].Records)
	}
	return &kmsg.ProduceResponse{Topics: []kmsg.ProduceResponseTopic{{Partitions: result}}}, nil
}

// requireOneBatchID checks that there were several produce requests, which a log would take for copies of one batch.
func (c *fakeCluster) requireOneBatchID() {
	c.mu.Lock()
	defer c.mu.Unlock()
	require.Greater(c, len(c.produced), 1)
	id := func(h batch.Header) []any { return []any{h.ProducerID, h.ProducerEpoch, h.BaseSequence, h.Count} }
	for _, h := range c.produced {
		require.Positive(c, h.ProducerID)
		require.Equal(c, id(c.produced[0]), id(h))
	}
}

func (c *fakeCluster) Find(topic string, _ int32) (backend.Partition, kerr.Code) {
	return c.logs[topic], kerr.None
}

func (c *fakeCluster) FindByID(id zklayout.ID, index int32) (backend.Partition, kerr.Code) {
	return c.Replica(id, index), kerr.None
}

func (c *fakeCluster) Replica(id zklayout.ID, _ int32) backend.Partition {
	return c.logs[c.Image().TopicByID(id).Name]
}

// Write receives the services' log lines.
func (c *fakeCluster) Write(line []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.logText.Write(line)
}

func (c *fakeCluster) logged() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.logText.String()
}

func (c *fakeCluster) topicConfig(topic string) map[string]string {
	return c.Image().Topics.Get(topic).Config
}

func (c *fakeCluster) configureTopic(topic, key, value string) {
	config := maps.Clone(c.topicConfig(topic))
	config[key] = value
	c.Set(zklayout.TopicConfigPath(topic), zklayout.EncodeConfig(config))
	c.s.ImageChanged()
}

// declare declares a queue on "jobs", or changes its settings.
func (c *fakeCluster) declare(group string, change func(*share.Settings)) {
	set := c.Settings(nil, group)
	change(set)
	c.settings.Store(group, *set)
	c.Set(zklayout.GroupConfigPath(group), zklayout.EncodeConfig(map[string]string{share.KeyTopics: "jobs", share.KeyReceivers: `{"cluster":""}`}))
	c.s.ImageChanged()
	synctest.Wait()
}

// endEpoch ends a topic's leader epoch. The same service leads the next one, and has to load everything anew.
func (c *fakeCluster) endEpoch(topic string) {
	l := c.logs[topic]
	l.change(func() {
		l.epoch++
		l.epochStart = l.end
	})
	c.s.Demoted(c.Image().Topics.Get(topic).ID)
	if topic == delay.Topic {
		c.s.LeadDelays(l, epochLog{l}, l.epoch)
	}
}

// reelect is endEpoch, and gives the former leader the time to hand over.
func (c *fakeCluster) reelect(topic string) {
	c.endEpoch(topic)
	elapse(2 * reviewPause)
}

// elapse moves the virtual time on, and lets the services finish what is due.
func elapse(d time.Duration) {
	synctest.Sleep(d)
}

func (c *fakeCluster) part() share.Part { return share.Part{Topic: c.Image().Topics.Get("jobs").ID} }

func (c *fakeCluster) logStart(topic string) int64 {
	start, _ := c.logs[topic].Bounds()
	return start
}

// job returns a message whose id is its value. headers has keys and values in turn.
func job(value string, headers ...string) message {
	m := message{value: []byte(value)}
	m.add(share.HeaderID, value)
	for pair := range slices.Chunk(headers, 2) {
		m.add(pair[0], pair[1])
	}
	return m
}

func (c *fakeCluster) batchOf(spec batch.Spec, messages ...message) []byte {
	var b batch.Builder
	for _, m := range messages {
		require.NoError(c, b.Append(c.s.now(), m.key, m.value, m.headers))
	}
	return b.Build(spec)
}

// send appends one batch to "jobs".
func (c *fakeCluster) send(messages ...message) {
	c.logs["jobs"].add(c.batchOf(batch.NewSpec(), messages...))
}

// valuesOf returns the values in some batches, separated by spaces.
func (c *fakeCluster) valuesOf(batches []byte) string {
	var pg page
	require.NoError(c, pg.addBatches(batches, math.MaxInt, new([]batch.AbortedTxn)))
	var values []string
	for _, r := range pg.Records {
		values = append(values, string(r.Value))
	}
	return strings.Join(values, " ")
}

func (c *fakeCluster) valuesIn(topic string) string {
	batches, err := epochLog{c.logs[topic]}.Read(nil, c.logStart(topic), math.MaxInt, share.Never)
	require.NoError(c, err)
	return c.valuesOf(batches)
}

// manage runs an operation on the queue "q", and returns the result for the only partition.
func (c *fakeCluster) manage(op queueadmin.Op, q queueadmin.Queue) queueadmin.Part {
	c.Helper()
	result := c.manageQueue(op, q)
	require.Nil(c, result.Error)
	require.Len(c, result.Parts, 1)
	return result.Parts[0]
}

func (c *fakeCluster) manageQueue(op queueadmin.Op, q queueadmin.Queue) queueadmin.Result {
	q.Name = "q"
	q.Topics = []string{"jobs"}
	q.DeadLetters = "dead"
	return c.s.Manage(c.Context(), &queueadmin.Request{Op: op, Queues: []queueadmin.Queue{q}}, fakeRights{})[0]
}

func (c *fakeCluster) counts(op queueadmin.Op) queueadmin.Counts {
	c.Helper()
	part := c.manage(op, queueadmin.Queue{})
	require.False(c, part.Unfinished)
	return part.Counts
}

// fakeRights has the results of a client's checks. The zero value allows everything.
type fakeRights struct{ read, write kerr.Code }

func (r fakeRights) NeedRead(zklayout.ID) kerr.Code { return r.read }
func (r fakeRights) NeedWrite(string) kerr.Code     { return r.write }
func (r fakeRights) CanWrite(string) bool           { return r.write == kerr.None }

// fakeMember drives the exchanges of one session on "jobs", as package api does. It is its own connection.
type fakeMember struct {
	c         *fakeCluster
	group, id string
	epoch     int32
	rights    fakeRights
	last      *backend.ShareRequest // has the outputs of the last exchange
}

func (c *fakeCluster) member(group, id string) *fakeMember {
	return &fakeMember{c: c, group: group, id: id}
}

// startJob sends the job "a", and returns the member of "q" that has locked it.
func (c *fakeCluster) startJob() *fakeMember {
	c.Helper()
	c.send(job("a"))
	m := c.member("q", "holder")
	require.Equal(c, "a", m.fetch(1))
	return m
}

func (m *fakeMember) begin(r backend.ShareRequest, acks ...share.Ack) backend.ShareExchange {
	m.last = &backend.ShareRequest{
		Group: m.group, Member: m.id, Epoch: m.epoch, Conn: m, Rights: m.rights, Waiter: backend.NewWaiter(),
		Mode: share.StopAtSuspect, Claimant: share.ClaimantOf(m.id), Adds: true, Renews: true, Strict: true,
		Parts: []backend.ShareAcks{{Part: m.c.part(), Acks: acks}}, Records: r.Records, Reclaims: r.Reclaims,
	}
	m.epoch++
	x, code := m.c.s.Begin(m.last)
	require.Zero(m.c, code)
	return x
}

// finish ends an exchange when it is complete, or after a second. It looks again only when it is woken.
func (m *fakeMember) finish(x backend.ShareExchange) backend.ShareResult {
	ctx, cancel := context.WithTimeout(m.c.Context(), time.Second)
	defer cancel()
	fetched := m.last.Records == 0
	for ctx.Err() == nil {
		if !fetched {
			_, fetched, _ = x.Fetch(1 << 20)
		}
		if fetched && x.Settled() {
			break
		}
		select {
		case <-m.last.Waiter.Woken():
		case <-ctx.Done():
		}
	}
	results, _ := x.End()
	return results[0]
}

func (m *fakeMember) fetchResult(records int) backend.ShareResult {
	return m.finish(m.begin(backend.ShareRequest{Records: records}))
}

// fetch returns the values of up to so many records, separated by spaces.
func (m *fakeMember) fetch(records int) string {
	m.c.Helper()
	result := m.fetchResult(records)
	require.Zero(m.c, result.Code)
	return m.c.valuesOf(result.Records)
}

func (m *fakeMember) tryAck(offset int64, verdict int8, remark share.Remark) kerr.Code {
	ack := share.Ack{First: offset, Last: offset, Verdicts: []int8{verdict}, Remark: remark}
	return m.finish(m.begin(backend.ShareRequest{}, ack)).AckCode
}

func (m *fakeMember) ack(verdict int8, offsets ...int64) {
	m.c.Helper()
	for _, offset := range offsets {
		require.Zero(m.c, m.tryAck(offset, verdict, share.Remark{}))
	}
}

func (m *fakeMember) close() {
	m.epoch = backend.ShareClose
	m.finish(m.begin(backend.ShareRequest{}))
	synctest.Wait()
}
