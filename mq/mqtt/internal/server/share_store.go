package server

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"strings"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/mqtt/sessionadmin"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
	"github.com/vivarium-go/vivarium/zk"
)

// A shared subscription ($share/GROUP/FILTER) exists as long as any session has it, even if no member is connected. It
// consists of a znode, and of one mq.Queue, a Kafka share group, for each topic. This file creates and deletes both.
// share.go delivers the queues' messages.

// shareData is the data of a shared subscription's znode, whose children are the sessions that have it. The znode's
// version is 0 until the queues are set to their start.
type shareData struct {
	Filter string `json:"filter"`
	// ID is part of the queues' names. A subscription that ends and is made again gets a new ID, so it inherits no
	// messages.
	ID    string          `json:"id"`
	Start session.Offsets `json:"start"` // where the queues begin, by log and partition
}

func (b *backend) queuePrefix() string { return b.cfg.Name + ".share." }

func (b *backend) queueName(id, topic string) string { return b.queuePrefix() + id + "." + topic }

// readShare returns a shared subscription's data, and its znode's version.
func (b *backend) readShare(ctx context.Context, name string) (data shareData, version int32, _ error) {
	result, err := b.store.Do(ctx, zk.GetOp(b.store.Path(sharesDir, name)))
	if err != nil {
		return shareData{}, 0, err
	}
	err = json.Unmarshal(result.Data, &data)
	return data, result.Stat.Version, err
}

// joinShare adds a session to a shared subscription, creates the subscription if it is new, and returns its id.
func (b *backend) joinShare(ctx context.Context, l *lock, subscription string) (id string, _ error) {
	name := sessionadmin.ZnodeName(subscription)
	for { // another gateway may delete a new subscription before it has its first member
		err := l.do(ctx, zk.CreateOp(b.store.Path(sharesDir, name, l.name), nil, zk.Persistent, b.store.ACL()...))
		if err == nil || errors.Is(err, zk.ErrNodeExists) {
			return b.prepareQueues(ctx, l, name)
		}
		if !errors.Is(err, zk.ErrNoNode) {
			return "", err
		}
		if err := b.createShare(ctx, name, subscription, l.owner); err != nil {
			return "", err
		}
	}
}

// prepareQueues sets the start offsets of a shared subscription's queues, where no gateway has done so yet, and records
// that in the subscription's znode. It returns the subscription's id.
func (b *backend) prepareQueues(ctx context.Context, l *lock, name string) (id string, _ error) {
	data, version, err := b.readShare(ctx, name)
	if err != nil {
		return "", err
	}
	if data.Start == nil {
		data.Start = session.Offsets{}
	}

	preparedBefore := version > 0
	changed := false
	// These are the Kafka topics that the gateway reads, each with the name under which its offsets are stored.
	for topic, log := range b.feed.logs {
		_, hasStart := data.Start[log]
		if hasStart && preparedBefore {
			continue
		}
		if !hasStart { // the topic or its route is newer than the subscription
			data.Start[log] = b.feed.routeStarts[log] // where the log ended when a gateway first read it
		}
		if err := b.setQueueStart(ctx, data.ID, topic, data.Start[log]); err != nil {
			return "", err
		}
		changed = true
	}
	if !changed {
		return data.ID, nil
	}

	encoded, _ := json.Marshal(data) // cannot fail for these types
	return data.ID, l.do(ctx, zk.SetOp(b.store.Path(sharesDir, name), encoded, zk.AnyVersion))
}

func (b *backend) setQueueStart(ctx context.Context, id, topic string, offsets []int64) error {
	states := map[mq.TopicPartition]mq.ShareState{}
	for p, offset := range offsets {
		states[mq.TopicPartition{Topic: topic, Partition: int32(p)}] = mq.ShareState{Start: max(offset, 0)}
	}
	_, err := b.kafka.SetShareStates(ctx, b.queueName(id, topic), states)
	return gateway.Ignore(err, mq.ErrNonEmptyGroup) // the queue has receivers, so another gateway has set its start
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
	// Leader epochs stand in for an end offset that is unknown. A queue can only start at an offset, and would hand out
	// the partition's whole history.
	if epochs != nil {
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
	for _, name := range names { // the deletion fails for a subscription that has sessions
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
			err := b.deleteQueue(ctx, group.Group)
			errs = append(errs, gateway.Ignore(err, mq.ErrNonEmptyGroup, mq.ErrGroupIDNotFound))
		}
	}
	return errors.Join(errs...)
}

// deleteQueue deletes a queue's configuration and then its group. Sweeps find queues by their groups, so in this order
// they retry after a failure. Queue.Delete is not used, because it might delete the topic too.
func (b *backend) deleteQueue(ctx context.Context, name string) error {
	configs, err := b.kafka.DescribeGroupConfigs(ctx, name)
	if err != nil {
		return err
	}

	var changes []mq.ConfigChange
	for _, c := range configs {
		if !c.Default {
			changes = append(changes, mq.ConfigChange{Name: c.Name, Delete: true})
		}
	}
	if len(changes) > 0 {
		if err := b.kafka.AlterGroupConfigs(ctx, name, changes...); err != nil {
			return err
		}
	}
	return b.kafka.DeleteGroups(ctx, name)
}
