package server

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/mqtt/sessionadmin"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
	"github.com/vivarium-go/vivarium/zk"
)

// Each message of a shared subscription must reach one of its members, which may be connected to different gateways. So
// the subscription is an mq.Queue on each topic, and the brokers divide the messages among the gateways.
//
// Invariant: a matching message stays in the queue until a member's session has finished with it.
//  1. joinShare records the membership in ZooKeeper, and sets the start offsets of new queues.
//  2. attach starts this gateway's receivers when the subscription gets its first member here.
//  3. receive offers each message to the members in turn. If none has space for too long, it returns the message.
//  4. leaveShare deletes the subscription with its last session, and sweepShares deletes its queues later.

const (
	// shareCredit is how many messages of a shared subscription a gateway holds, in each topic.
	shareCredit = 512
	// memberCredit is how many of those messages one member may hold. Once the members together hold half of
	// shareCredit, the credit drops to 1, so that stuck members cannot take the rest.
	memberCredit = 16
	// shareWaitMax is the total time that a receiver waits for busy members. It then returns its prefetched messages to
	// the queue, since another gateway's members may be idle. shareYield bounds how long it keeps returning them.
	shareWaitMax, shareYield = time.Second, 100 * time.Millisecond
)

func isShared(subscription string) bool {
	group, _ := filter.SplitShared(subscription)
	return group != ""
}

// shareData is the data of a shared subscription's znode, whose children are the sessions that have it. The znode's
// version is 0 until the queues are set to their start.
type shareData struct {
	Filter string `json:"filter"`
	// ID is part of the queues' names. A subscription that ends and is made again gets a new ID, so it inherits no
	// messages.
	ID    string          `json:"id"`
	Start session.Offsets `json:"start"`
}

func (b *backend) queuePrefix() string { return b.cfg.Name + ".share." }

func (b *backend) queueName(id, topic string) string { return b.queuePrefix() + id + "." + topic }

// readShare returns a shared subscription's data, and its znode's version.
func (b *backend) readShare(ctx context.Context, name string) (data shareData, version int32, _ error) {
	result, err := b.store.Do(ctx, zk.GetOp(b.store.Path(sharesDir, name)))
	if err == nil {
		err = json.Unmarshal(result.Data, &data)
	}
	return data, result.Stat.Version, err
}

// joinShare adds a session to a shared subscription, creates the subscription if it is new, and returns its id.
func (b *backend) joinShare(ctx context.Context, l *lock, subscription string) (id string, _ error) {
	name := sessionadmin.ZnodeName(subscription)
	for {
		err := l.do(ctx, zk.CreateOp(b.store.Path(sharesDir, name, l.name), nil, zk.Persistent, b.store.ACL()...))
		if gateway.Ignore(err, zk.ErrNodeExists) == nil {
			break
		}
		if errors.Is(err, zk.ErrNoNode) {
			err = b.createShare(ctx, name, subscription, l.owner)
		}
		if err != nil {
			return "", err
		}
	}

	data, version, err := b.readShare(ctx, name)
	if err != nil {
		return "", err
	}

	start, changed := session.Offsets{}, false
	maps.Copy(start, data.Start)
	for topic, log := range b.feed.logs {
		if _, known := start[log]; !known { // the topic or its route is newer than the subscription
			start[log] = b.feed.routeStarts[log]
		} else if version > 0 {
			continue
		}
		changed = true
		states := map[mq.TopicPartition]mq.ShareState{}
		for p, offset := range start[log] {
			states[mq.TopicPartition{Topic: topic, Partition: int32(p)}] = mq.ShareState{Start: max(offset, 0)}
		}
		// ErrNonEmptyGroup means that the queue has receivers, so another gateway has already set its start.
		if _, err := b.kafka.SetShareStates(ctx, b.queueName(data.ID, topic), states); gateway.Ignore(err, mq.ErrNonEmptyGroup) != nil {
			return "", err
		}
	}

	data.Start = start
	if !changed {
		return data.ID, nil
	}
	encoded, _ := json.Marshal(data) // cannot fail for these types
	return data.ID, l.do(ctx, zk.SetOp(b.store.Path(sharesDir, name), encoded, zk.AnyVersion))
}

func (b *backend) createShare(ctx context.Context, name, subscription, owner string) error {
	count, err := b.store.Count(ctx, sharesDir)
	if err != nil {
		return err
	}
	if count >= b.cfg.SharedSubscriptionsMax {
		b.g.limits.Reached("SharedSubscriptionsMax", b.cfg.SharedSubscriptionsMax, owner, "cure", sessionsCure)
		return refusal(packet.QuotaExceeded, "there are %d shared subscriptions, which is SharedSubscriptionsMax", count)
	}
	start, epochs := b.feed.subscriptionStart(b.feed.ends.find())
	if epochs != nil { // its queues need offsets, and would otherwise hand out the partition's history
		return errors.New("a new shared subscription needs the end of a partition that has no leader")
	}
	encoded, _ := json.Marshal(shareData{subscription, rand.Text(), start}) // cannot fail for these types
	_, err = b.store.Do(ctx, zk.CreateOp(b.store.Path(sharesDir, name), encoded, zk.Persistent, b.store.ACL()...))
	return gateway.Ignore(err, zk.ErrNodeExists)
}

// leaveShare removes a session from a shared subscription, and deletes the subscription if no session is left.
func (b *backend) leaveShare(ctx context.Context, l *lock, subscription string) error {
	path := b.store.Path(sharesDir, sessionadmin.ZnodeName(subscription))
	if err := l.do(ctx, zk.DeleteOp(path+"/"+l.name, zk.AnyVersion)); gateway.Ignore(err, zk.ErrNoNode) != nil {
		return err
	}
	_, err := b.store.Do(ctx, zk.DeleteOp(path, zk.AnyVersion))
	return gateway.Ignore(err, zk.ErrNoNode, zk.ErrNotEmpty)
}

// sweepShares deletes the shared subscriptions without a session, and the queues without a shared subscription.
func (b *backend) sweepShares(ctx context.Context) error {
	dir, err := b.store.Do(ctx, zk.ExistsOp(b.store.Path(sharesDir)))
	if err != nil || dir.Stat.Cversion == 0 { // no shared subscription has ever existed
		return err
	}

	groups, err := b.kafka.ListGroups(ctx) // before the znodes, so that each listed queue that is in use has its znode
	if err != nil {
		return err
	}
	if err := b.store.Client.Sync(ctx, b.store.Root); err != nil {
		return err
	}

	names, err := b.store.Children(ctx, sharesDir)
	if err != nil {
		return err
	}

	used := map[string]bool{}
	for _, name := range names {
		_, err := b.store.Do(ctx, zk.DeleteOp(b.store.Path(sharesDir, name), zk.AnyVersion))
		if errors.Is(err, zk.ErrNotEmpty) {
			var data shareData
			data, _, err = b.readShare(ctx, name)
			used[data.ID] = true
		}
		if gateway.Ignore(err, zk.ErrNoNode) != nil {
			return err
		}
	}

	var errs []error
	for _, group := range groups {
		rest, ours := strings.CutPrefix(group.Group, b.queuePrefix())
		if id, _, _ := strings.Cut(rest, "."); ours && !used[id] {
			errs = append(errs, b.deleteQueue(ctx, group.Group))
		}
	}
	return errors.Join(errs...)
}

// deleteQueue deletes a queue's configuration and then its group. Sweeps find queues by their groups, so in this order
// they retry after a failure. Queue.Delete is not used, because it might delete the topic too.
func (b *backend) deleteQueue(ctx context.Context, name string) error {
	configs, err := b.kafka.DescribeGroupConfigs(ctx, name)
	var changes []mq.ConfigChange
	for _, c := range configs {
		if !c.Default {
			changes = append(changes, mq.ConfigChange{Name: c.Name, Delete: true})
		}
	}
	if len(changes) > 0 {
		err = b.kafka.AlterGroupConfigs(ctx, name, changes...)
	}
	if err == nil {
		err = b.kafka.DeleteGroups(ctx, name)
	}
	return gateway.Ignore(err, mq.ErrNonEmptyGroup, mq.ErrGroupIDNotFound)
}

// shares holds the shared subscriptions that have clients at this gateway.
type shares struct {
	mu   sync.Mutex // taken before a share's
	byID map[string]*share

	receivers atomic.Int64 // the running receivers: one for each share and topic
}

// share receives the messages of a shared subscription, from a queue on each topic, and passes them to members.
type share struct {
	b          *backend
	id         string
	filter     string // without the prefix
	cancel     context.CancelFunc
	spaceFreed chan struct{} // capacity 1: a member may want a message
	held       atomic.Int64  // the messages that members have not settled

	mu struct { // taken before a conn's mutex
		sync.Mutex
		members []member
		turn    int
	}
}

type member struct {
	c   *conn
	sub *session.Subscription
}

// attach makes a client a member, or gives a member a new subscription.
func (b *backend) attach(id string, c *conn, sub *session.Subscription) *share {
	b.shares.mu.Lock()
	defer b.shares.mu.Unlock()
	s := b.shares.byID[id]
	if s == nil {
		ctx, cancel := context.WithCancel(b.ctx)
		s = &share{b: b, id: id, cancel: cancel, spaceFreed: make(chan struct{}, 1)}
		_, s.filter = filter.SplitShared(sub.Filter)
		if b.shares.byID == nil {
			b.shares.byID = map[string]*share{}
		}
		b.shares.byID[id] = s
		for topic := range b.feed.logs {
			b.wg.Go(func() { s.run(ctx, topic) })
			b.wg.Go(func() { s.setKeyPattern(ctx, topic) })
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.members = append(slices.DeleteFunc(s.mu.members, func(m member) bool { return m.c == c }), member{c, sub})
	wake.Up(s.spaceFreed)
	return s
}

// detach removes a member. The share ends with its last member, and unacknowledged messages return to the queues.
func (s *share) detach(c *conn) {
	s.b.shares.mu.Lock()
	defer s.b.shares.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.members = slices.DeleteFunc(s.mu.members, func(m member) bool { return m.c == c })
	if len(s.mu.members) == 0 {
		delete(s.b.shares.byID, s.id)
		s.cancel()
	}
}

// setKeyPattern has the brokers pass over the records that the subscription does not match. Until they do, receive gets
// and drops those records.
func (s *share) setKeyPattern(ctx context.Context, topic string) {
	takesKeyless := filter.Match(s.filter, topic) // a record without a key has its Kafka topic as its name
	fitsSetting := len(s.filter) <= subjectBytesMax && s.filter == strings.TrimSpace(s.filter)
	if takesKeyless || !fitsSetting {
		return
	}
	select {
	case <-s.b.upgraded():
	case <-ctx.Done():
		return
	}

	change := mq.ConfigChange{Name: keyPatternSetting, Value: s.filter}
	for ctx.Err() == nil {
		err := s.b.kafka.AlterGroupConfigs(ctx, s.b.queueName(s.id, topic), change)
		if err == nil || ctx.Err() != nil {
			return
		}
		s.b.log.Warn("the MQTT gateway cannot give the brokers the filter of a shared subscription, and keeps trying", "filter", s.filter, "err", err,
			"cure", gateway.Cure(err))
		_ = retry.Sleep(ctx, maintenancePeriod)
	}
}

func (s *share) run(ctx context.Context, topic string) {
	for failures := 1; ctx.Err() == nil; failures++ {
		if err := s.receive(ctx, topic); err != nil && ctx.Err() == nil {
			s.b.log.Warn("the MQTT gateway cannot receive for a shared subscription, and keeps trying", "filter", s.filter, "err", err,
				"cure", gateway.Cure(err))
		}
		_ = retry.Sleep(ctx, gateway.Backoff.Delay(failures))
	}
}

func (s *share) receive(ctx context.Context, topic string) error {
	q, err := s.b.kafka.NewQueue(mq.QueueConfig{
		Name: s.b.queueName(s.id, topic), Topic: topic, DeliveriesMax: -1, Credit: shareCredit,
		IgnoreSuspects: true, // otherwise all members would wait for the slowest after a crash
	})
	if err != nil {
		return err
	}
	defer q.Close()
	receivers := &s.b.shares.receivers
	receivers.Add(1)
	defer receivers.Add(-1)
	var ahead prefetch
	_ = q.Grant(1) // fails only without Credit

	// With a context that has ended, Settle does not wait. If the acknowledgement is lost, the message comes again.
	ended, cancel := context.WithCancel(ctx)
	cancel()
	waitLeft := shareWaitMax
	var yielded *mq.Message // the first message that was given back
	var yieldEnd time.Time
	for m, err := range q.Messages(ctx) {
		if errors.Is(err, mq.ErrLockLost) {
			continue
		} else if err != nil {
			return fmt.Errorf("topic %s: %w", topic, err)
		}
		settle := func(finished bool) {
			if finished {
				_ = m.Settle(ended, nil)
			} else {
				_ = m.Settle(ended, mq.Postpone(0))
			}
		}
		r := &mq.Record{Topic: topic, Timestamp: m.Timestamp, Key: m.Key, Value: m.Value, Headers: m.Headers}
		aheadBytes := s.b.g.memory.prefetch / 2 / int(receivers.Load()) // half, since the next messages may be larger
		_ = q.Grant(ahead.next(recordSize(r), aheadBytes))

		if yielded != nil {
			cameBack := m.Partition == yielded.Partition && m.Offset <= yielded.Offset
			if cameBack || time.Now().After(yieldEnd) {
				yielded = nil
			}
		}

		switch name := nameOf(r); {
		case !filter.Match(s.filter, name):
			settle(true)
		case yielded != nil:
			settle(false)
		case !s.dispatch(ctx, messageOf("", name, r, &s.b.dates), settle, &waitLeft):
			settle(false)
			waitLeft = shareWaitMax
			yielded = m
			yieldEnd = time.Now().Add(shareYield)
		}
	}
	return nil
}

// dispatch gives a message to the next member that has credit. It subtracts its waiting time from waitLeft, and returns
// false when waitLeft is used up.
func (s *share) dispatch(ctx context.Context, m *session.Message, settle func(finished bool), waitLeft *time.Duration) bool {
	for !s.offer(m, settle) {
		if *waitLeft <= 0 || ctx.Err() != nil {
			return false
		}
		began := time.Now()
		select {
		case <-s.spaceFreed:
		case <-time.After(*waitLeft):
		case <-ctx.Done():
		}
		*waitLeft -= time.Since(began)
	}
	return true
}

func (s *share) offer(m *session.Message, settle func(finished bool)) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	credit := memberCredit
	if s.held.Add(1) > shareCredit/2 {
		credit = 1
	}

	release := func(finished bool) {
		s.held.Add(-1)
		settle(finished)
	}

	for range s.mu.members {
		s.mu.turn = (s.mu.turn + 1) % len(s.mu.members)
		next := s.mu.members[s.mu.turn]
		d := session.Delivery{Message: m, Settle: release}
		d.Add(next.sub)
		if next.c.offerShared(d, credit) {
			return true
		}
	}
	s.held.Add(-1)
	return false
}
