package queues

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/share"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

// Cluster is the broker that a Service runs on.
type Cluster interface {
	// Image is the newest image.
	Image() *meta.Image
	// Settings returns those of a group.
	Settings(img *meta.Image, group string) *share.Settings
	// Rules says what a topic takes.
	Rules(img *meta.Image, t *meta.Topic) Rules
	// Create makes sure that backend.ShareTopic exists, or a topic for dead letters.
	Create(ctx context.Context, topic string) kerr.Code
	// AddLetterSources adds to a topic's share.KeyLetterSources.
	AddLetterSources(ctx context.Context, topic, sources string) kerr.Code
	// Ask sends a request to a broker, which may be this one.
	Ask(ctx context.Context, broker int32, req kmsg.Request) (kmsg.Response, error)
}

// Rules say what a topic takes.
type Rules struct {
	BatchBytesMax int
	NeedsKeys     bool
}

// Config says what a Service runs on.
type Config struct {
	// GroupsMax is share.Store.GroupsMax.
	GroupsMax int
	Cluster   Cluster
	Logs      backend.Logs
	// CatchUp waits until the image has what has been set for a group through any broker, or ctx ends.
	CatchUp     func(ctx context.Context, group string)
	SessionsMax int
	// CacheBytesMax bounds the pages that are kept between fetches.
	CacheBytesMax int64
	Logger        *slog.Logger
}

// Service implements backend.Queues and backend.ShareStates. All methods are safe for concurrent use.
type Service struct {
	cfg    Config
	ctx    context.Context
	wg     sync.WaitGroup
	cached atomic.Int64 // bytes of pages
	// Stores is told the roles of backend.ShareTopic by the broker.
	Stores *coordinator.Coordinator[*share.Store]

	mu struct {
		sync.Mutex
		closed     bool
		holders    share.Holder
		sessions   map[sessionKey]*session
		partitions map[partitionKey]*partition
		movers     map[leadership]bool
	}
}

const (
	// retryPause is the pause before another broker is asked again.
	retryPause = 20 * time.Millisecond
	// sweepPeriod is how often the states of deleted topics are looked for.
	sweepPeriod = 5 * time.Minute
	// askMax bounds one question to a partition's leader.
	askMax = 3 * time.Second
)

// Start returns a service that runs until ctx ends.
func Start(ctx context.Context, cfg Config) *Service {
	s := &Service{cfg: cfg, ctx: ctx}
	s.mu.sessions, s.mu.partitions, s.mu.movers = map[sessionKey]*session{}, map[partitionKey]*partition{}, map[leadership]bool{}
	newStore := func() *share.Store {
		store := share.NewStore()
		store.GroupsMax = cfg.GroupsMax
		return store
	}
	s.Stores = coordinator.New(coordinator.Config[*share.Store]{New: newStore, Replicated: true, Logger: cfg.Logger.With("topic", backend.ShareTopic)})
	s.Stores.Start()
	s.wg.Go(s.sweep)
	return s
}

// Close returns when no goroutine is left. The context has ended.
func (s *Service) Close() {
	s.mu.Lock()
	s.mu.closed = true
	s.mu.Unlock()
	s.Stores.Close()
	s.wg.Wait()
}

func random() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:])
	return binary.BigEndian.Uint64(b[:])
}

func millis() int64 { return time.Now().UnixMilli() }

// until is how long it is until a time in milliseconds, a minute at most: the clock may be set meanwhile.
func until(at int64) time.Duration { return time.Duration(min(at-millis(), 60_000)) * time.Millisecond }

// catchUp calls Config.CatchUp with a timeout.
func (s *Service) catchUp(ctx context.Context, group string) {
	ctx, cancel := context.WithTimeout(ctx, askMax)
	defer cancel()
	s.cfg.CatchUp(ctx, group)
}

func (s *Service) sweep() {
	for retry.Sleep(s.ctx, sweepPeriod) == nil {
		img := s.cfg.Cluster.Image()
		// A broker that is cut off from ZooKeeper would take a new topic for a deleted one, but it does not stay a leader for two periods.
		for _, shard := range s.Stores.Shards() {
			shard.Do(func(m *share.Store, now int64) {
				m.Sweep(now, func(id layout.ID) bool { return img.TopicByID(id) != nil })
			})
		}
	}
}

// storeOf is the partition of backend.ShareTopic that has all states of a group; -1 without the topic.
func (s *Service) storeOf(name string) int32 {
	if _, n, _ := s.cfg.Cluster.Image().Topic(backend.ShareTopic); n > 0 {
		return group.PartitionFor(name, int32(n))
	}
	return -1
}

// Serve implements backend.ShareStates.
func (s *Service) Serve(c *share.Call, done func(share.Response)) {
	code := kerr.NotCoordinator
	if shard := s.Stores.Shard(s.storeOf(c.Group)); shard != nil {
		code = coordinator.Ask(shard, func(m *share.Store, now int64, token fsm.Token) { m.Serve(now, token, c) }, done)
	}
	if code != kerr.None {
		done(share.Response{Code: code})
	}
}

// Call implements backend.ShareStates.
func (s *Service) Call(ctx context.Context, c *share.Call) share.Response {
	for {
		if a := s.callOnce(ctx, c); !passing(a.Code) {
			return a
		}
		if retry.Sleep(ctx, retryPause) != nil {
			return share.Response{Code: kerr.CoordinatorNotAvailable}
		}
	}
}

// passing says that a store's answer is worth another attempt.
func passing(code kerr.Code) bool {
	return code == kerr.NotCoordinator || code == kerr.CoordinatorNotAvailable || code == kerr.CoordinatorLoadInProgress
}

func (s *Service) callOnce(ctx context.Context, c *share.Call) share.Response {
	away := share.Response{Code: kerr.CoordinatorNotAvailable}
	if s.storeOf(c.Group) < 0 && s.cfg.Cluster.Create(ctx, backend.ShareTopic) != kerr.None {
		return away
	}
	index := s.storeOf(c.Group)
	if s.Stores.Shard(index) != nil {
		answer := make(chan share.Response, 1)
		s.Serve(c, func(a share.Response) { answer <- a })
		return <-answer // a store answers in time, and when it ends
	}
	req := kmsg.NewPtrWriteShareGroupStateRequest()
	req.UnknownTags.Set(share.CallTag, c.Encode())
	resp, err := s.askLeader(ctx, backend.ShareTopic, index, req)
	if err != nil {
		return away
	}
	a, err := share.ParseResponse(wire.Tagged(&resp.(*kmsg.WriteShareGroupStateResponse).UnknownTags, share.CallTag))
	if err != nil {
		return away
	}
	return a
}

var errNoLeader = errors.New("has no leader")

func (s *Service) askLeader(ctx context.Context, topic string, index int32, req kmsg.Request) (kmsg.Response, error) {
	img := s.cfg.Cluster.Image()
	p := img.Partition(topic, index)
	if p == nil || img.Leader(p) < 0 {
		return nil, fmt.Errorf("partition %d of %s %w", index, topic, errNoLeader)
	}
	ctx, cancel := context.WithTimeout(ctx, askMax)
	defer cancel()
	return s.cfg.Cluster.Ask(ctx, img.Leader(p), req)
}

// End implements backend.ShareStates.
func (s *Service) End(ctx context.Context, part share.Part) int64 {
	t := s.cfg.Cluster.Image().TopicByID(part.Topic)
	if t == nil {
		return -1
	}
	asked := kmsg.ListOffsetsRequestTopicPartition{Partition: part.Index, Timestamp: int64(share.Latest)}
	resp, err := s.askLeader(ctx, t.Name, part.Index, &kmsg.ListOffsetsRequest{
		Version: 1, ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: t.Name, Partitions: []kmsg.ListOffsetsRequestTopicPartition{asked}}},
	})
	if r, _ := resp.(*kmsg.ListOffsetsResponse); err == nil && len(r.Topics) == 1 && len(r.Topics[0].Partitions) == 1 {
		return r.Topics[0].Partitions[0].Offset
	}
	return -1
}

// message is a record to be written.
type message struct {
	key, value []byte
	headers    []batch.RecordHeader
}

// messageOf has a record's key, value, and those headers whose names do not begin with without.
func messageOf(r *share.Record, without string) message {
	m := message{key: r.Key, value: r.Value}
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		if len(k) < len(without) || string(k[:len(without)]) != without {
			m.headers = append(m.headers, batch.RecordHeader{Key: string(k), Value: v})
		}
	}
	return m
}

func (m *message) add(key, value string) {
	m.headers = append(m.headers, batch.RecordHeader{Key: key, Value: []byte(value)})
}

// produce appends a batch to a partition, wherever it is led, and returns when it is replicated.
func (s *Service) produce(topic string, index int32, records []byte) error {
	resp, err := s.askLeader(s.ctx, topic, index, &kmsg.ProduceRequest{
		Version: 9, Acks: -1, TimeoutMillis: int32(askMax.Milliseconds()),
		Topics: []kmsg.ProduceRequestTopic{{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: index, Records: records}}}},
	})
	if err != nil {
		return err
	}
	if r := resp.(*kmsg.ProduceResponse); len(r.Topics) == 1 && len(r.Topics[0].Partitions) == 1 {
		return errorOf(kerr.Code(r.Topics[0].Partitions[0].ErrorCode))
	}
	return errors.New("the leader's answer does not name the partition")
}

type codeError struct{ kerr.Code }

func (e codeError) Error() string { return e.String() }

func errorOf(code kerr.Code) error {
	if code == kerr.None {
		return nil
	}
	return codeError{code}
}

// Counts implements backend.ShareStates.
func (s *Service) Counts(group string) map[share.Part]share.Counts {
	var served []*partition
	members := map[share.Holder]string{}
	s.mu.Lock()
	for key, p := range s.mu.partitions {
		if key.group == group {
			served = append(served, p)
		}
	}
	for key, m := range s.mu.sessions {
		if key.group == group {
			members[m.holder] = key.member
		}
	}
	s.mu.Unlock()
	out := map[share.Part]share.Counts{}
	for _, p := range served {
		p.mu.Lock()
		if p.mu.core != nil && !p.ended.Load() {
			c, holder := p.mu.core.Counts(millis())
			c.LockMember = members[holder]
			out[p.Part] = c
		}
		p.mu.Unlock()
	}
	return out
}
