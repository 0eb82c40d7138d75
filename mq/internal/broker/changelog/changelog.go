package changelog

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

const (
	// The changes of one event come in many images. Run writes the changes once no image has come for changesPause, and
	// after changesPausesMax such pauses at the latest.
	changesPause     = 200 * time.Millisecond
	changesPausesMax = 10
	// changedTopicsMax is how many topics get a line of their own for one kind of change; the others share one.
	changedTopicsMax = 20
	// changedRangesMax is how many ranges of partitions a line lists.
	changedRangesMax = 8
)

// changeKind is a kind of change of service, and the message of its line.
type changeKind string

const (
	brokerLeft      changeKind = "a broker left"
	brokerJoined    changeKind = "a broker joined"
	controllerMoved changeKind = "the controller moved"
	isrShrank       changeKind = "the ISR shrank"
	isrGrew         changeKind = "the ISR grew"
	leaderMoved     changeKind = "the leader moved"
	leaderLost      changeKind = "partitions lost their leader"
	leaderRegained  changeKind = "partitions regained a leader"
)

// level warns only of a loss of service: brokers leave and ISRs shrink at every deployment.
func (k changeKind) level() slog.Level {
	if k == leaderLost {
		return slog.LevelWarn
	}
	return slog.LevelInfo
}

// change is one line: what has happened to some partitions of a topic or, without a topic, to the cluster.
type change struct {
	kind       changeKind
	topic      string
	partitions map[int32]bool
	from, to   []int32 // the brokers that have lost a role, and those that have got one
}

// Log writes the cluster's changes of service to the log, if this broker is the controller.
type Log struct {
	self int32
	log  *slog.Logger
	wake chan struct{}

	mu       sync.Mutex
	baseline *metadata.Image // the image with which the next one is compared
	pending  []*change
	byTopic  map[changeKey]*change
	// lostSettings has the topics whose settings have vanished since the last write, as they were before.
	lostSettings []*metadata.Topic
}

type changeKey struct {
	kind  changeKind
	topic string
}

// New returns the log of the broker self. It writes nothing until Run is called.
func New(self int32, log *slog.Logger) *Log {
	return &Log{self: self, log: log, wake: make(chan struct{}, 1), byTopic: map[changeKey]*change{}}
}

// ImageChanged notes what has changed in img, a new image of the cluster's metadata. topics names the topics that
// differ from the previous image, before. img is compared with the baseline, which is normally that previous image, but
// an older one after a time without a controller.
func (c *Log) ImageChanged(before, img *metadata.Image, topics []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.baseline
	if old == nil {
		c.baseline = img
		return
	}

	// A controller that resigns moves its leaderships first, and may see the moves and its resignation in one image.
	// Its successor may see the moves before it is the controller, so the resigning broker reports them.
	isController := img.Controller == c.self
	justResigned := old.Controller == c.self && !isController && sameIncarnation(old, img, c.self)
	noController := img.Brokers[img.Controller] == nil
	if noController && !justResigned {
		return // the baseline stays, so that the next controller reports the loss of the previous one
	}

	c.baseline = img
	reports := isController || justResigned
	if !reports || !c.log.Enabled(context.Background(), slog.LevelWarn) {
		return
	}
	if old != before { // images were skipped, so any topic may have changed
		topics = img.TopicNames()
	}
	if isController {
		c.compareBrokersLocked(old, img)
	}

	for _, name := range topics {
		c.compareTopicsLocked(old.Topics.Get(name), img.Topics.Get(name))
	}
	if len(c.pending)+len(c.lostSettings) > 0 {
		wake.Up(c.wake)
	}
}

// compareTopicsLocked notes the changes between two versions of a topic. It ignores creations and deletions.
func (c *Log) compareTopicsLocked(was, now *metadata.Topic) {
	if was == nil || now == nil || was.ID != now.ID {
		return
	}
	if now.ConfigMissing && !was.ConfigMissing {
		c.lostSettings = append(c.lostSettings, was)
	}
	for i := range min(len(was.Partitions), len(now.Partitions)) {
		before, after := &was.Partitions[i], &now.Partitions[i]
		if before.HasState() && after.Version > before.Version {
			c.compareStatesLocked(now.Name, int32(i), &before.State, &after.State)
		}
	}
}

// sameIncarnation reports whether a broker has the same registration in two images.
func sameIncarnation(a, b *metadata.Image, id int32) bool {
	return a.Brokers[id] != nil && b.Brokers[id] != nil && a.Brokers[id].Czxid == b.Brokers[id].Czxid
}

func (c *Log) compareBrokersLocked(old, img *metadata.Image) {
	for _, id := range old.BrokerIDs() {
		if !sameIncarnation(old, img, id) {
			c.pending = append(c.pending, &change{kind: brokerLeft, from: []int32{id}})
		}
	}
	for _, id := range img.BrokerIDs() {
		if !sameIncarnation(old, img, id) {
			c.pending = append(c.pending, &change{kind: brokerJoined, to: []int32{id}})
		}
	}
	if old.Controller != img.Controller {
		c.pending = append(c.pending, &change{kind: controllerMoved, from: asList(old.Controller), to: asList(img.Controller)})
	}
}

// asList returns a broker as a list, which is empty for NoLeader.
func asList(broker int32) []int32 {
	if broker == zklayout.NoLeader {
		return nil
	}
	return []int32{broker}
}

// serving returns the broker that serves a partition, if one does.
func serving(s *zklayout.PartitionState) []int32 {
	if s.Pending != "" { // the leader is elected, but does not serve yet
		return nil
	}
	return asList(s.Leader)
}

// without returns the brokers that are not among others.
func without(brokers, others []int32) []int32 {
	return slices.DeleteFunc(slices.Clone(brokers), func(b int32) bool { return slices.Contains(others, b) })
}

func (c *Log) compareStatesLocked(topic string, index int32, was, now *zklayout.PartitionState) {
	note := func(kind changeKind, from, to []int32) {
		ch := c.byTopic[changeKey{kind, topic}]
		if ch == nil {
			ch = &change{kind: kind, topic: topic, partitions: map[int32]bool{}}
			c.byTopic[changeKey{kind, topic}] = ch
			c.pending = append(c.pending, ch)
		}
		ch.partitions[index] = true
		ch.from = append(ch.from, without(from, ch.from)...)
		ch.to = append(ch.to, without(to, ch.to)...)
	}

	switch from, to := serving(was), serving(now); {
	case from != nil && to == nil:
		note(leaderLost, from, nil)
	case from == nil && to != nil:
		note(leaderRegained, nil, to)
	case !slices.Equal(from, to):
		note(leaderMoved, from, to)
	}

	if left := without(was.ISR, now.ISR); len(left) > 0 {
		note(isrShrank, left, nil)
	}
	if joined := without(now.ISR, was.ISR); len(joined) > 0 {
		note(isrGrew, nil, joined)
	}
}

// Run writes the changes until ctx ends.
func (c *Log) Run(ctx context.Context) {
	defer c.write(loglimit.Exempt(ctx))
	for ctx.Err() == nil {
		select {
		case <-c.wake:
		case <-ctx.Done():
		}
		c.awaitPause(ctx)
		c.write(loglimit.Exempt(ctx))
	}
}

// awaitPause waits until no change has come for changesPause, but for changesPausesMax such periods at most.
func (c *Log) awaitPause(ctx context.Context) {
	for range changesPausesMax {
		if err := retry.Sleep(ctx, changesPause); err != nil {
			return
		}
		select {
		case <-c.wake:
		default:
			return
		}
	}
}

// write logs the pending changes in the order in which they began.
func (c *Log) write(ctx context.Context) {
	c.writeLostSettings()

	c.mu.Lock()
	pending := c.pending
	c.pending = nil
	c.byTopic = map[changeKey]*change{}
	c.mu.Unlock()

	topics := map[changeKind]int{}
	morePartitions := map[changeKind]int{}
	for _, ch := range pending {
		if ch.topic != "" {
			topics[ch.kind]++
			if topics[ch.kind] > changedTopicsMax {
				morePartitions[ch.kind] += len(ch.partitions)
				continue
			}
		}
		attrs := ch.attrs()
		if ch.kind == leaderLost {
			attrs = append(attrs, slog.String("cure", "start the brokers that are down; if all run, their log or Health has the reason"))
		}
		c.log.LogAttrs(ctx, ch.kind.level(), string(ch.kind), attrs...)
	}
	for _, kind := range slices.Sorted(maps.Keys(morePartitions)) {
		c.log.LogAttrs(ctx, kind.level(), string(kind), slog.Int("more topics", topics[kind]-changedTopicsMax), slog.Int("partitions", morePartitions[kind]))
	}
}

func (ch *change) attrs() (attrs []slog.Attr) {
	if ch.topic != "" {
		which := ranges(slices.Sorted(maps.Keys(ch.partitions)))
		attrs = append(attrs, slog.String("topic", ch.topic), slog.Int("partitions", len(ch.partitions)), slog.String("which", which))
	}
	from, to := "from", "to"
	switch ch.kind {
	case brokerLeft, brokerJoined:
		from, to = "id", "id"
	case isrShrank, isrGrew:
		from, to = "left", "joined"
	}
	if len(ch.from) > 0 {
		attrs = append(attrs, slog.String(from, ranges(slices.Sorted(slices.Values(ch.from)))))
	}
	if len(ch.to) > 0 {
		attrs = append(attrs, slog.String(to, ranges(slices.Sorted(slices.Values(ch.to)))))
	}
	return attrs
}

// ranges writes ascending numbers like "0-2,5,6", and cuts a long list short.
func ranges(numbers []int32) string {
	var parts []string
	for len(numbers) > 0 && len(parts) < changedRangesMax {
		n := 1
		for n < len(numbers) && numbers[n] == numbers[n-1]+1 {
			n++
		}
		if n < 3 {
			parts = append(parts, fmt.Sprint(numbers[0]))
			numbers = numbers[1:]
		} else {
			parts = append(parts, fmt.Sprintf("%d-%d", numbers[0], numbers[n-1]))
			numbers = numbers[n:]
		}
	}
	if len(numbers) > 0 {
		parts = append(parts, "...")
	}
	return strings.Join(parts, ",")
}
