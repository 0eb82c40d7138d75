package mq

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Receivers of one queue may have different configurations, as during a deploy, but the share group has only one. A
// receiver that starts must not lower a limit on which a running receiver depends.
//
//  1. enroll creates the topics and stores the settings. It keeps the larger limits of the registered receivers.
//  2. Heartbeats carry the receiver's configuration to the coordinator, which knows which receivers run.
//  3. The coordinator responds with the combined configuration, and applyAgreement stores it if it has changed.
//
// Apache Kafka and earlier releases combine nothing, so there the last receiver to start decides.
//
// The combined configuration is the "agreement". Limits are DeliveriesMax, LockDuration and DeadLetters. Guarantees are
// OrderByKey, DuplicateWindow and DurableLocks. A level is a priority; q.topics has one topic for each, lowest first.

// Declare creates the queue's topics and stores its configuration, without receiving. Receive does both too, but a
// declaration goes further. Its OrderByKey, DuplicateWindow and DurableLocks hold until the next declaration, whatever
// receivers ask for. And the filters of receivers that are not running end at once, so messages that waited for those
// receivers are passed over. Errors: those of Receive.
func (q *Queue) Declare(ctx context.Context) error {
	if q.producer.isClosed() {
		return ErrClosed
	}
	if q.tryDeclareAtOnce(ctx) {
		return nil
	}
	return q.failed("declare", q.withFieldNames(q.declareInSteps(ctx, q.cfg.receiverConfig())))
}

// declarePlaceholder prepares a new queue for a purge or a cancellation. Unlike Declare it leaves the filter and the
// guarantees to the first receiver. The caller is often a sender or a tool, whose configuration could lose the
// receivers' messages.
func (q *Queue) declarePlaceholder(ctx context.Context) error {
	receiverConfig := q.cfg.receiverConfig()
	receiverConfig.Placeholder = true
	return q.failed("declare", q.withFieldNames(q.declareInSteps(ctx, receiverConfig)))
}

// declareInSteps takes the three steps of a starting receiver, for a queue that tryDeclareAtOnce cannot declare.
func (q *Queue) declareInSteps(ctx context.Context, receiverConfig share.ReceiverConfig) error {
	configs, _, err := q.enroll(ctx)
	if err != nil || !configs.hasRegistry() {
		return err
	}

	receiverConfig.Declares = true
	// Only the group's coordinator knows which receivers run, so the declaration travels as a member that joins and
	// leaves.
	coordinator := &groupClient{c: q.c, group: q.cfg.Name, class: transport.ProduceClass}
	req := &kmsg.ShareGroupHeartbeatRequest{GroupID: q.cfg.Name, MemberID: rand.Text(), SubscribedTopicNames: q.topics[:1]}
	req.UnknownTags.Set(wire.ReceiverConfigTag, []byte(share.JSON(&receiverConfig)))
	var agreed share.Agreement
	err = coordinator.do(ctx, req, func(r kmsg.Response) error {
		resp := r.(*kmsg.ShareGroupHeartbeatResponse)
		agreed, _ = agreementOf(resp)
		return codeErrorWithText(resp.ErrorCode, resp.ErrorMessage)
	})

	leave := &kmsg.ShareGroupHeartbeatRequest{GroupID: req.GroupID, MemberID: req.MemberID, MemberEpoch: leaveEpoch}
	_ = coordinator.once(ctx, 0, leave, func(kmsg.Response) error { return nil }) // on failure the member's session runs out
	if err != nil {
		return err
	}
	return q.declareAgreed(ctx, agreed)
}

// tryDeclareAtOnce declares a queue in one request, if the queue is new, has its topics, and asks only for limits.
func (q *Queue) tryDeclareAtOnce(ctx context.Context) (declared bool) {
	own := q.cfg.receiverConfig()
	needsTopicSettings := q.cfg.DeadLetters != "" || q.cfg.DeleteFinished || q.cfg.jobQueue
	if q.filter != "" || own.Guarantees != (share.Guarantees{}) || needsTopicSettings {
		return false
	}
	if q.tryAtCoordinator(ctx, queueadmin.Create, queueadmin.Queue{Topics: q.topics, Limits: own.Limits}) != nil {
		return false
	}
	if len(q.c.cluster.View().Brokers) == 1 {
		return true
	}

	// The other brokers must have the settings too.
	const skipNonLeaders = true
	_, missing, err := q.missingSettings(ctx, settingsAsksMax, skipNonLeaders)
	return err == nil && len(missing) == 0
}

// Pause stops deliveries to all receivers of the queue until Resume, also across restarts. Messages that a receiver has
// already fetched are still handled. Sending continues, and so do delays and times to live. Errors: ErrClosed;
// errors.ErrUnsupported on Apache Kafka.
func (q *Queue) Pause(ctx context.Context) error { return q.failed("pause", q.setPaused(ctx, true)) }

// Resume ends a Pause. Receivers continue within a second. Errors: those of Pause.
func (q *Queue) Resume(ctx context.Context) error { return q.failed("resume", q.setPaused(ctx, false)) }

// setPaused changes share.KeyPaused, and repeats that until the brokers report the new value.
func (q *Queue) setPaused(ctx context.Context, paused bool) error {
	if q.producer.isClosed() {
		return ErrClosed
	}
	current, err := q.groupSettings(ctx)
	if err != nil {
		return err
	}

	change := ConfigChange{Name: share.KeyPaused, Value: strconv.FormatBool(paused), Delete: !paused}
	return q.c.retry(ctx, func() error {
		var behind error
		skipNonLeaders := current.hasRegistry()
		err := q.c.eachBroker(ctx, q.topics, skipNonLeaders, func(ctx context.Context, id int32) error {
			configs, err := q.configsAt(ctx, id, kmsg.ConfigResourceTypeGroupConfig, q.cfg.Name)
			switch e, known := configs[share.KeyPaused]; {
			case err != nil:
				return err
			case !known && (paused || !configs.vivarium()):
				return final(unsupported("pausing a queue"))
			case known && e.Value != change.Value:
				behind = fmt.Errorf("broker %d does not have %s yet", id, change.Name)
			}
			return nil
		})
		allHaveValue := err == nil && behind == nil
		if allHaveValue || isFinal(err) {
			return err
		}
		alterErr := q.c.AlterGroupConfigs(ctx, q.cfg.Name, change)
		return cmp.Or(alterErr, err, behind) // never nil, so that the next attempt asks the brokers again
	})
}

// hasRegistry reports whether a group's configuration comes from a cluster whose coordinators record each receiver's
// configuration, and combine them.
func (c configsByName) hasRegistry() bool { return c[share.KeyReceivers].Name != "" }

// receiverConfig returns what the queue's receivers ask for.
func (cfg QueueConfig) receiverConfig() share.ReceiverConfig {
	return share.ReceiverConfig{
		Topic: cfg.Topic, Filter: share.Filter(cfg.Filter),
		Guarantees: share.Guarantees{
			Ordered: cfg.OrderByKey, DurableLocks: cfg.DurableLocks, DuplicateWindow: millisUp(cfg.DuplicateWindow), FixedWindow: cfg.DuplicateWindowFixed,
		},
		Limits: share.Limits{DeliveriesMax: cfg.DeliveriesMax, LockDuration: millisUp(cfg.LockDuration), DeadLetters: cfg.DeadLetters},
	}
}

// raisedTo returns the configuration with the limits and the priorities of other receivers, where those are larger.
// Limits that cfg does not set stay unset.
func (cfg QueueConfig) raisedTo(others share.Limits, levels int) QueueConfig {
	all := cfg.receiverConfig().With(others)
	if cfg.DeliveriesMax != 0 {
		cfg.DeliveriesMax = all.DeliveriesMax
	}
	if cfg.LockDuration != 0 {
		cfg.LockDuration = time.Duration(all.LockDuration) * time.Millisecond
	}
	if cfg.DeadLetters != "" {
		cfg.DeadLetters = cmp.Or(others.DeadLetters, cfg.DeadLetters)
	}
	cfg.Priorities = max(cfg.Priorities, min(levels, share.PrioritiesMax))
	return cfg
}

// declareAgreed is declareAs for the queue's configuration, raised to an agreement's limits and priorities.
func (q *Queue) declareAgreed(ctx context.Context, a share.Agreement) error {
	current, err := q.groupSettings(ctx)
	if err != nil {
		return err
	}
	_, err = q.declareAs(ctx, q.cfg.raisedTo(a.Limits, a.Levels), current)
	return err
}

// declareAs creates the topics and stores the settings of cfg, a variant of the queue's configuration. It takes the
// group's current settings, and returns the new ones.
func (q *Queue) declareAs(ctx context.Context, cfg QueueConfig, current configsByName) (configsByName, error) {
	cfg, missing := cfg.supportedBy(current)
	q.warnOfMissingFeatures(missing)

	variant := &Queue{c: q.c, cfg: cfg, topics: cfg.topics(), filter: q.filter}
	configs, err := variant.declare(ctx, current)
	if err != nil {
		return nil, err
	}
	if cfg.DeleteFinished {
		for _, topic := range variant.topics {
			if err := q.c.deleteFinished(ctx, topic); err != nil {
				return nil, err
			}
		}
	}
	q.deletesFinished.Store(cfg.DeleteFinished)
	return configs, nil
}

// deleteFinished turns share.KeyDeleteFinished on for a topic. If the setting is already on, the client needs no
// AlterConfigs permission.
func (c *Client) deleteFinished(ctx context.Context, topic string) error {
	return c.retry(ctx, func() error {
		configs, err := c.topicConfigs(ctx, topic, share.KeyDeleteFinished, "cleanup.policy")
		switch {
		case err != nil || strings.EqualFold(configs[share.KeyDeleteFinished].Value, "true"):
			return err
		case !strings.Contains(configs["cleanup.policy"].Value, "delete"):
			return final(fmt.Errorf("QueueConfig.DeleteFinished is set, and the cleanup.policy of %s lacks delete: %w", topic, ErrInvalidConfig))
		}
		return c.AlterTopicConfigs(ctx, topic, ConfigChange{Name: share.KeyDeleteFinished, Value: "true"})
	})
}

// enroll creates the topics and stores the settings for a receiver that is about to join. It returns the group's
// settings, and the limits that it has set. It lowers no limit of a listed receiver: only the coordinator knows whether
// that receiver still runs.
func (q *Queue) enroll(ctx context.Context) (configsByName, share.Limits, error) {
	configs, err := q.groupSettings(ctx)
	if err != nil {
		return nil, share.Limits{}, err
	}
	cfg := q.cfg
	if registry, err := share.ParseRegistry(configs[share.KeyReceivers].Value); registry != nil && err == nil {
		listedLimits := registry.Agreement(cfg.Topic, share.ReceiverConfig{}, "").Limits
		cfg = cfg.raisedTo(listedLimits, cfg.Priorities)
	}
	configs, err = q.declareAs(ctx, cfg, configs)
	return configs, cfg.receiverConfig().Limits, err
}

// addReceiverConfig adds the queue's receiver config to a request. Brokers that do not know the field ignore it.
func (r *receiver) addReceiverConfig(tags *kmsg.Tags) {
	if r.onVivarium {
		tags.Set(wire.ReceiverConfigTag, []byte(share.JSON(new(r.q.cfg.receiverConfig()))))
	}
}

func agreementOf(resp *kmsg.ShareGroupHeartbeatResponse) (a share.Agreement, ok bool) {
	err := json.Unmarshal(wire.Tagged(&resp.UnknownTags, wire.ReceiverConfigTag), &a)
	return a, err == nil
}

// agreeTimeout bounds the work that a receiver does between two heartbeats.
const agreeTimeout = 3 * time.Second

// applyAgreement acts on the response to a heartbeat of priority 0, before its assignment is used: it restores the
// limits that the running receivers ask for, and starts reading the priorities that senders have added. It returns
// false if it has left something for the next heartbeat.
func (r *receiver) applyAgreement(a share.Agreement, hasAgreement bool) (complete bool) {
	ctx, cancel := r.q.c.running().WithTimeout(r.ctx, agreeTimeout)
	defer cancel()
	q := r.q
	last := r.lastAgreement
	receivedAt := time.Now()
	if !hasAgreement { // the coordinator combines nothing, so the receiver looks for changes itself
		a = last
		a.Levels = q.countLevels(ctx, max(last.Levels, len(q.topics)))
		entries, _ := q.c.DescribeGroupConfigs(ctx, q.cfg.Name) // another receiver may have changed the limit
		r.noteDeliveriesMax(byName(entries).deliveriesMax())
	}

	a.Levels = min(a.Levels, share.PrioritiesMax)
	if a.Differences != "" && a.Differences != last.Differences {
		q.c.cfg.Logger.Warn("other receivers of the queue have another QueueConfig", "queue", q.cfg.Name, "about", a.Differences)
	}
	r.lastAgreement = a
	moreLevels := a.Levels > max(last.Levels, len(q.topics))
	complete = true
	if moreLevels || (hasAgreement && q.settingsOutdated(a, last)) {
		complete = r.storeAgreement(ctx, a, last)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if hasAgreement {
		r.clock.brokerMillis = a.Now
		r.clock.local = receivedAt
	}
	r.addMembersLocked(a.Levels)
	return complete
}

// settingsOutdated reports whether the change from the last agreement to a calls for storing the settings again.
func (q *Queue) settingsOutdated(a, last share.Agreement) bool {
	deleted := a.Unset && !last.Unset // the settings that every receiver stores at its start are gone
	deleteFinishedUndone := q.cfg.DeleteFinished && a.KeepsFinished && !last.KeepsFinished
	mayBeOverwritten := a.Plain != last.Plain // by a member that sends no receiver config
	undone := deleted || deleteFinishedUndone || mayBeOverwritten
	return undone || a.Limits != last.Limits
}

// storeAgreement stores the settings that follow from a. If ctx ends first, it returns false and restores the last
// agreement, so that the next heartbeat sees the change again.
func (r *receiver) storeAgreement(ctx context.Context, a, last share.Agreement) (complete bool) {
	q := r.q
	err := q.declareAgreed(ctx, a)
	firstAgreement := last.Now == 0
	switch {
	case err == nil:
		// The settings are back. A receiver of an earlier release may delete them again before the next heartbeat,
		// which must then count as a change.
		r.lastAgreement.Unset = false
	case ctx.Err() != nil:
		r.lastAgreement = last
		r.lastAgreement.Differences = a.Differences // they are logged already
		return false
	case errors.Is(err, ErrInvalidConfig) && firstAgreement:
		r.fail(q.withFieldNames(err))
	default:
		q.c.cfg.Logger.Warn("the queue's settings cannot be brought in line with its receivers", "queue", q.cfg.Name, "err", err,
			"cure", q.c.cfg.cure(err))
	}
	return true
}

// addMembersLocked starts a group member for each priority below levels that the receiver does not read yet.
func (r *receiver) addMembersLocked(levels int) {
	q := r.q
	for level := len(r.members); level < levels && r.ctx.Err() == nil; level++ {
		m := newShareMember(r, level)
		q.c.cfg.Logger.Warn("the queue has more priorities than QueueConfig.Priorities, and the receiver reads them too", "queue", q.cfg.Name, "topic", m.topic)
		r.members = append(r.members, m)
		q.c.cluster.Track(r.ctx, withoutCreating, r.metadataChanged, m.topic)
		q.c.cluster.RefreshSoon(m.topic)
		r.wg.Go(m.run)
	}
}

// countLevels looks for the topics of further priorities, for brokers that do not count them.
func (q *Queue) countLevels(ctx context.Context, known int) int {
	for ; known < share.PrioritiesMax; known++ {
		resp, err := q.c.cluster.Metadata(ctx, []string{share.LevelTopic(q.cfg.Topic, known)}, onlyTheseTopics)
		if err != nil || len(resp.Topics) != 1 || resp.Topics[0].ErrorCode != 0 {
			break
		}
	}
	return known
}
