package mq

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// Receivers of one queue may have different configurations, as during a deploy, but the share group has only one. A
// receiver that starts must not lower a limit on which a running receiver depends.
//
//  1. enroll creates the topics and stores the settings. It keeps the larger limits of the registered receivers.
//  2. Heartbeats carry the receiver's configuration to the coordinator, which knows which receivers run.
//  3. The coordinator responds with the combined configuration, and agree stores it if it has changed.
//
// Apache Kafka and earlier releases combine nothing, so there the last receiver to start decides.

// Declare creates the queue's topics and stores its configuration, without receiving. Receive does both too, but a
// declaration goes further. Its OrderByKey, DuplicateWindow and DurableLocks hold until the next declaration, whatever
// receivers ask for. And the filters of receivers that are not running end at once, so messages that waited for those
// receivers are passed over. Errors: those of Receive.
func (q *Queue) Declare(ctx context.Context) error {
	if q.producer.isClosed() {
		return ErrClosed
	}
	configs, _, err := q.enroll(ctx)
	if err != nil || !configs.hasRegistry() {
		return q.failed("declare", q.nameField(err))
	}

	receiverConfig := q.cfg.receiverConfig()
	receiverConfig.Declares = true
	// Only the group's coordinator knows which receivers run, so the declaration travels as a member that joins and
	// leaves.
	coordinator := &groupClient{c: q.c, group: q.cfg.Name, class: transport.ProduceClass}
	req := &kmsg.ShareGroupHeartbeatRequest{GroupID: q.cfg.Name, MemberID: rand.Text(), SubscribedTopicNames: q.topics[:1]}
	req.UnknownTags.Set(share.ReceiverConfigTag, []byte(share.JSON(&receiverConfig)))
	var agreed share.Agreement
	err = coordinator.do(ctx, req, func(r kmsg.Response) error {
		resp := r.(*kmsg.ShareGroupHeartbeatResponse)
		agreed, _ = agreementOf(resp)
		return codeErrorWithText(resp.ErrorCode, resp.ErrorMessage)
	})

	leave := &kmsg.ShareGroupHeartbeatRequest{GroupID: req.GroupID, MemberID: req.MemberID, MemberEpoch: -1}
	_ = coordinator.once(ctx, 0, leave, func(kmsg.Response) error { return nil }) // on failure the member's session runs out
	if err == nil {
		_, err = q.declareAs(ctx, q.cfg.within(agreed.Limits, agreed.Levels), nil)
	}
	return q.failed("declare", q.nameField(err))
}

// Pause stops deliveries to all receivers of the queue until Resume, also across restarts. Messages that a receiver has
// already fetched are still handled. Sending continues, and so do delays and times to live. Errors: ErrClosed;
// errors.ErrUnsupported on Apache Kafka.
func (q *Queue) Pause(ctx context.Context) error { return q.failed("pause", q.setPaused(ctx, true)) }

// Resume ends a Pause. Receivers continue within a second. Errors: those of Pause.
func (q *Queue) Resume(ctx context.Context) error { return q.failed("resume", q.setPaused(ctx, false)) }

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
		err := q.c.eachBroker(ctx, q.topics, current.hasRegistry(), func(ctx context.Context, id int32) error {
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
		if isFinal(err) || (err == nil && behind == nil) {
			return err
		}
		return cmp.Or(q.c.AlterGroupConfigs(ctx, q.cfg.Name, change), err, behind)
	})
}

// hasRegistry reports whether a group's configuration comes from a cluster whose coordinators keep a share.Registry.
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

// within returns the configuration with the limits and the priorities of other receivers, where those are larger.
// Limits that cfg does not set stay unset.
func (cfg QueueConfig) within(others share.Limits, levels int) QueueConfig {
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

// declareAs is declare for a variant of the queue's configuration. If current is nil, it reads the group's settings
// first.
func (q *Queue) declareAs(ctx context.Context, cfg QueueConfig, current configsByName) (_ configsByName, err error) {
	if current == nil {
		if current, err = q.groupSettings(ctx); err != nil {
			return nil, err
		}
	}
	cfg, missing := cfg.supportedBy(current)
	q.warnOfMissingFeatures(missing)

	configs, err := (&Queue{c: q.c, cfg: cfg, topics: cfg.topics(), filter: q.filter}).declare(ctx, current)
	for level := 0; err == nil && cfg.DeleteFinished && level < cfg.Priorities; level++ {
		err = q.c.deleteFinished(ctx, share.LevelTopic(cfg.Topic, level))
	}
	if err == nil {
		q.deletesFinished.Store(cfg.DeleteFinished)
	}
	return configs, err
}

// deleteFinished turns share.KeyDeleteFinished on for a topic. If the setting is already on, the client needs no
// AlterConfigs permission.
func (c *Client) deleteFinished(ctx context.Context, topic string) error {
	return c.retry(ctx, func() error {
		entries, err := c.DescribeTopicConfigs(ctx, topic)
		switch configs := byName(entries); {
		case err != nil || strings.EqualFold(configs[share.KeyDeleteFinished].Value, "true"):
			return err
		case !strings.Contains(configs["cleanup.policy"].Value, "delete"):
			return final(fmt.Errorf("QueueConfig.DeleteFinished is set, and the cleanup.policy of %s lacks delete: %w", topic, ErrInvalidConfig))
		}
		return c.AlterTopicConfigs(ctx, topic, ConfigChange{Name: share.KeyDeleteFinished, Value: "true"})
	})
}

// enroll is declare for a receiver that is about to join, and also returns the limits that it has set. It lowers no
// limit of a listed receiver: only the coordinator knows whether that receiver still runs.
func (q *Queue) enroll(ctx context.Context) (configsByName, share.Limits, error) {
	configs, err := q.groupSettings(ctx)
	if err != nil {
		return nil, share.Limits{}, err
	}
	cfg := q.cfg
	if registry, err := share.ParseRegistry(configs[share.KeyReceivers].Value); registry != nil && err == nil {
		cfg = cfg.within(registry.Agreement(cfg.Topic, share.ReceiverConfig{}, "").Limits, 0)
	}
	configs, err = q.declareAs(ctx, cfg, configs)
	return configs, cfg.receiverConfig().Limits, err
}

// selectionSettings returns the filter and the guarantees as settings, for brokers that do not combine receiver
// configs.
func (q *Queue) selectionSettings(configs configsByName) []queueSetting {
	if configs.hasRegistry() {
		return nil
	}
	cfg := &q.cfg
	asked := func(yes bool, field string) string { return [...]string{"", "QueueConfig." + field}[btoi(yes)] }
	return []queueSetting{
		{share.KeyFilter, q.filter, asked(q.filter != "", "Filter")},
		{share.KeyOrdered, strconv.FormatBool(cfg.OrderByKey), asked(cfg.OrderByKey, "OrderByKey")},
		{share.KeyDurableLocks, strconv.FormatBool(cfg.DurableLocks), asked(cfg.DurableLocks, "DurableLocks")},
		{share.KeyDuplicateWindow, strconv.FormatInt(millisUp(cfg.DuplicateWindow), 10), asked(cfg.DuplicateWindow > 0, "DuplicateWindow")},
		{share.KeyFixedWindow, "", asked(cfg.DuplicateWindowFixed, "DuplicateWindowFixed")}, // these brokers have neither key
		{share.KeyReceivers, "", asked(cfg.DeleteFinished, "DeleteFinished")},
	}
}

// addReceiverConfig adds the queue's receiver config to a request. Brokers that do not know the field ignore it.
func (r *receiver) addReceiverConfig(tags *kmsg.Tags) {
	if r.vivarium {
		tags.Set(share.ReceiverConfigTag, []byte(share.JSON(new(r.q.cfg.receiverConfig()))))
	}
}

func agreementOf(resp *kmsg.ShareGroupHeartbeatResponse) (a share.Agreement, ok bool) {
	err := json.Unmarshal(wire.Tagged(&resp.UnknownTags, share.ReceiverConfigTag), &a)
	return a, err == nil
}

// agreeTimeout bounds the work that a receiver does between two heartbeats.
const agreeTimeout = 3 * time.Second

// agree acts on the response to a heartbeat of priority 0, before its assignment is used: it restores the limits that
// the running receivers ask for, and starts reading the priorities that senders have added. It returns false
// if it has left something for the next heartbeat.
func (r *receiver) agree(a share.Agreement, told bool) (complete bool) {
	ctx, cancel := context.WithTimeout(r.ctx, agreeTimeout)
	defer cancel()
	q, last, heard := r.q, r.agreed, time.Now()
	complete = true
	if !told {
		a = last
		a.Levels = q.countLevels(ctx, max(last.Levels, len(q.topics)))
		entries, _ := q.c.DescribeGroupConfigs(ctx, q.cfg.Name) // another receiver may have changed the limit
		r.noteDeliveriesMax(byName(entries).deliveriesMax())
	}

	a.Levels = min(a.Levels, share.PrioritiesMax)
	if a.Differences != "" && a.Differences != last.Differences {
		q.c.cfg.Logger.Warn("other receivers of the queue have another QueueConfig", "queue", q.cfg.Name, "about", a.Differences)
	}
	r.agreed = a
	undone := (a.Unset && !last.Unset) || (q.cfg.DeleteFinished && a.KeepsFinished && !last.KeepsFinished)
	changed := told && (a.Limits != last.Limits || a.Plain != last.Plain || undone)
	moreLevels := a.Levels > max(last.Levels, len(q.topics))
	if changed || moreLevels {
		switch _, err := q.declareAs(ctx, q.cfg.within(a.Limits, a.Levels), nil); {
		case err == nil:
			r.agreed.Unset = false // the next receiver of an earlier release may undo it before the next heartbeat
		case ctx.Err() != nil:
			r.agreed, r.agreed.Differences, complete = last, a.Differences, false // the next heartbeat tries again
		case errors.Is(err, ErrInvalidConfig) && last.Now == 0:
			r.fail(q.nameField(err))
		default:
			q.c.cfg.Logger.Warn("the queue's settings cannot be brought in line with its receivers", "queue", q.cfg.Name, "err", err)
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if told {
		r.clock.brokers, r.clock.local = a.Now, heard
	}

	for level := len(r.members); level < a.Levels && r.ctx.Err() == nil; level++ {
		m := newShareMember(r, level)
		q.c.cfg.Logger.Warn("the queue has more priorities than QueueConfig.Priorities, and the receiver reads them too", "queue", q.cfg.Name, "topic", m.topic)
		r.members = append(r.members, m)
		q.c.cluster.Track(r.ctx, false, r.metadataChanged, m.topic)
		q.c.cluster.RefreshSoon(m.topic)
		r.wg.Go(m.run)
	}
	return complete
}

// brokerClock estimates the brokers' time. The estimate is never ahead of their clocks.
type brokerClock struct {
	tells   bool  // the brokers tell their time
	brokers int64 // milliseconds, at the moment local; 0 until the first heartbeat
	local   time.Time
}

// expired reports whether a fetched message's time to live is over.
func (c *brokerClock) expired(m *Message) bool { return m.TTL > 0 && c.age(m) > m.TTL }

// age returns the age of a fetched message, or 0 until the brokers have reported their time. With brokers that never
// report it, age compares the sender's timestamp with the local clock.
func (c *brokerClock) age(m *Message) time.Duration {
	switch {
	case c.brokers == 0 && c.tells:
		return 0
	case c.brokers == 0:
		return time.Since(m.Timestamp)
	}
	appended, _ := share.AppendedAt(m.appended, m.Timestamp.UnixMilli())
	return time.UnixMilli(c.brokers + time.Since(c.local).Milliseconds()).Sub(time.UnixMilli(appended))
}

// countLevels looks for the topics of further priorities, for brokers that do not count them.
func (q *Queue) countLevels(ctx context.Context, known int) int {
	for ; known < share.PrioritiesMax; known++ {
		resp, err := q.c.cluster.Metadata(ctx, []string{share.LevelTopic(q.cfg.Topic, known)}, false)
		if err != nil || len(resp.Topics) != 1 || resp.Topics[0].ErrorCode != 0 {
			break
		}
	}
	return known
}

// failLocked ends the receiver because of an error about the member's topic. If that is a priority which the receiver
// has not asked for and may not read, only the member stops fetching.
func (m *shareMember) failLocked(err error) {
	q := m.r.q
	if m.level < len(q.topics) || (!errors.Is(err, ErrTopicAuthorizationFailed) && !errors.Is(err, ErrGroupMaxSizeReached)) {
		m.r.failLocked(err)
	} else if !m.refused {
		q.c.cfg.Logger.Error("a priority of the queue cannot be read, and its messages wait", "queue", q.cfg.Name, "topic", m.topic, "err", err)
		m.refused = true
		m.routeLocked()
	}
}

// checkNames returns an error that names the field if a broker would refuse the queue's name or one of its topics.
func (cfg QueueConfig) checkNames() error {
	if len(cfg.Name) > backend.GroupNameMax {
		return fmt.Errorf("mq: QueueConfig.Name has %d bytes, want %d at most", len(cfg.Name), backend.GroupNameMax)
	}
	check := func(field, topic string) error {
		why := backend.CheckTopicName(topic)
		if strings.HasPrefix(topic, "__") && field == "DeadLetters" {
			why = "the topic name begins with __"
		}
		if why == "" {
			return nil
		}
		return fmt.Errorf("mq: QueueConfig.%s: topic %.60q: %s: %w", field, topic, why, ErrInvalidTopicException)
	}

	topics := cfg.topics()
	err := cmp.Or(check("Topic", topics[0]), check("Topic with Priorities", topics[len(topics)-1]))
	if err == nil && cfg.DeadLetters != "" {
		return check("DeadLetters", cfg.DeadLetters)
	}
	return err
}

// ensureTopic creates a topic if it is missing. It checks first, so an existing topic needs no Create permission.
func (c *Client) ensureTopic(ctx context.Context, name string, configs map[string]string) error {
	return c.retry(ctx, func() error {
		resp, err := c.cluster.Metadata(ctx, []string{name}, false)
		if err != nil {
			return err
		}
		if len(resp.Topics) == 1 && resp.Topics[0].ErrorCode == 0 {
			return nil
		}
		switch err := c.CreateTopic(ctx, TopicSpec{Name: name, Configs: configs}); {
		case errors.Is(err, ErrTopicAlreadyExists):
			return nil
		case errors.Is(err, ErrUnknownOutcome):
			return err
		default:
			return final(err)
		}
	})
}

// ensureOwnedTopic is ensureTopic for a topic that Queue.Delete may delete, if this call creates it.
func (c *Client) ensureOwnedTopic(ctx context.Context, name string, configs map[string]string) error {
	owned := map[string]string{share.KeyOwned: "true"}
	maps.Copy(owned, configs)
	return c.retry(ctx, func() error {
		conn, err := c.cluster.AnyConn(ctx)
		if err != nil {
			return err
		}
		if conn.IsVivarium() {
			if err := c.ensureTopic(ctx, name, owned); !errors.Is(err, ErrInvalidConfig) { // earlier releases refuse the key
				return final(err)
			}
		}
		return final(c.ensureTopic(ctx, name, configs))
	})
}

// disownTopic keeps Queue.Delete from deleting a topic, if the client has the rights for that.
func (c *Client) disownTopic(ctx context.Context, name string) {
	if entries, _ := c.DescribeTopicConfigs(ctx, name); byName(entries)[share.KeyOwned].Value != "" {
		_ = c.AlterTopicConfigs(ctx, name, ConfigChange{Name: share.KeyOwned, Delete: true})
	}
}

// createTopics creates the queue's missing topics, at first use and whenever the client has seen one deleted.
func (q *Queue) createTopics(ctx context.Context) error {
	deleted := q.c.missing(q.topics...)
	if deleted {
		q.created.done.Store(false)
	}
	return q.created.do(func() error {
		configs := map[string]string{}
		if q.deletesFinished.Load() {
			configs[share.KeyDeleteFinished] = "true"
		}
		for _, topic := range q.topics {
			if err := q.ensureTopic(ctx, topic, configs); err != nil {
				return fmt.Errorf("QueueConfig.Topic: %w", err)
			}
		}
		if deleted {
			return q.c.cluster.Refresh(ctx, q.topics...)
		}
		return nil
	})
}

// metadataChanged creates deleted topics for the messages that wait for them. An idle queue leaves them deleted.
func (q *Queue) metadataChanged() {
	if q.sending.Load() > 0 && q.c.missing(q.topics...) {
		q.topicsAgain.start(q.ctx, q.c, q.topics, q.createTopics)
	}
}

// missing reports whether any of the topics does not exist, according to the client's metadata.
func (c *Client) missing(topics ...string) bool {
	view := c.cluster.View()
	return slices.ContainsFunc(topics, func(name string) bool {
		t := view.Topics.Get(name)
		return t != nil && Error(t.ErrorCode) == ErrUnknownTopicOrPartition
	})
}

const (
	// redeclareAfter leaves an administrator who has deleted a topic the time to create it with other settings.
	redeclareAfter = time.Second
	// redeclarePause is the pause after a declaration has failed.
	redeclarePause = 10 * time.Second
)

// redeclarer declares a topic again in the background, one attempt at a time.
type redeclarer struct{ running atomic.Bool }

// start calls declare soon, unless a call is under way. It does not block. A refresh of the topics follows, after
// which the caller starts again if the topic is still missing.
func (d *redeclarer) start(ctx context.Context, c *Client, topics []string, declare func(context.Context) error) {
	if !d.running.CompareAndSwap(false, true) {
		return
	}
	c.pool.Go(func() {
		defer c.cluster.RefreshSoon(topics...)
		defer d.running.Store(false)
		if c.sleep(ctx, redeclareAfter) != nil {
			return
		}
		if err := declare(ctx); err != nil && ctx.Err() == nil {
			c.cfg.Logger.Warn("a topic that was deleted or changed cannot be declared again", "err", err)
			_ = c.sleep(ctx, redeclarePause)
		}
	})
}

// letterBytes is roughly the most that a dead letter adds to the size of its message.
const letterBytes = 8 << 10

// letterConfigs returns the configuration of a new dead-letter topic that accepts the largest message of its source.
func (c *Client) letterConfigs(ctx context.Context, source string) map[string]string {
	return map[string]string{keyBatchBytesMax: strconv.Itoa(max(c.batchBytesMax(ctx, source), 1<<20) + letterBytes)}
}

const keyBatchBytesMax = "max.message.bytes"

// batchBytesMax returns a topic's max.message.bytes, or about Kafka's default if the client cannot learn it.
func (c *Client) batchBytesMax(ctx context.Context, topic string) int {
	entries, _ := c.DescribeTopicConfigs(ctx, topic)
	size, _ := strconv.ParseInt(byName(entries)[keyBatchBytesMax].Value, 10, 32)
	return min(cmp.Or(int(size), 1<<20), math.MaxInt32-letterBytes)
}

// declareLetters makes the dead-letter topic meet KIP-1191's rules. Otherwise Apache Kafka logs and drops the letters.
func (q *Queue) declareLetters(ctx context.Context, vivarium bool) error {
	name := q.cfg.DeadLetters
	if name == "" {
		return nil
	}
	skipper := q.c.newBrokerSkipper(ctx, q.topics, vivarium)
	for id := range q.c.cluster.View().Brokers {
		asking, end := skipper.ask(ctx, id)
		configs, _ := q.configsAt(asking, id, kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(id))) // most clients lack the permission
		_ = end(nil, configs != nil)
		if prefix := configs[share.KeyLetterPrefix]; !(vivarium && prefix.Default) && !strings.HasPrefix(name, prefix.Value) {
			return fmt.Errorf("QueueConfig.DeadLetters is %q, and the brokers' %s is %q: %w", name, prefix.Name, prefix.Value, ErrInvalidConfig)
		}
	}

	if err := q.ensureTopic(ctx, name, q.c.letterConfigs(ctx, q.cfg.Topic)); err != nil {
		return fmt.Errorf("QueueConfig.DeadLetters: %w", err)
	}
	return q.c.retry(ctx, func() error {
		entries, err := q.c.DescribeTopicConfigs(ctx, name)
		if err != nil || slices.ContainsFunc(entries, func(e ConfigEntry) bool { return e.Name == share.KeyTakesLetters && e.Value == "true" }) {
			return err
		}
		return q.c.AlterTopicConfigs(ctx, name, ConfigChange{Name: share.KeyTakesLetters, Value: "true"})
	})
}

// nonLeaderWait is how long a queue waits for a broker that leads none of its partitions.
const nonLeaderWait = 500 * time.Millisecond

// brokerSkipper lets a queue skip unresponsive brokers that lead none of its partitions. A broker that is cut off from
// the others resigns but stays registered, and clients on the other machines cannot reach it. Skipping that broker is
// safe, because it reads the queue's settings before it can lead again.
type brokerSkipper struct {
	leaders func() []int32 // returns nil if the leaders are unknown, or no broker may be skipped
	skipped atomic.Pointer[error]
}

func (c *Client) newBrokerSkipper(ctx context.Context, topics []string, skipNonLeaders bool) *brokerSkipper {
	var once wake.Once
	var leaders []int32
	return &brokerSkipper{leaders: func() []int32 {
		if skipNonLeaders {
			once.Do(func() { leaders = c.leadersOf(ctx, topics) })
		}
		return leaders
	}}
}

func (c *Client) leadersOf(ctx context.Context, topics []string) (ids []int32) {
	resp, err := c.cluster.Metadata(ctx, topics, false)
	if err != nil {
		return nil
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			ids = append(ids, p.Leader)
		}
		if t.ErrorCode != 0 || slices.Contains(ids, -1) {
			return nil
		}
	}
	return ids
}

// ask returns the context for the requests to one broker, and a function to call with their result. That function
// returns the error, or nil if the broker can be skipped.
func (b *brokerSkipper) ask(ctx context.Context, id int32) (context.Context, func(err error, responded bool) error) {
	skippable := func() bool { return b.leaders() != nil && !slices.Contains(b.leaders(), id) }
	asking, cancel := context.WithCancel(ctx)
	timer := time.AfterFunc(nonLeaderWait, func() {
		if skippable() {
			cancel()
		}
	})

	return asking, func(err error, responded bool) error {
		defer cancel()
		timer.Stop()
		if err == nil || responded || ctx.Err() != nil {
			return err
		}
		failure := err
		if asking.Err() != nil {
			failure = fmt.Errorf("broker %d does not respond: %w", id, ErrBrokerNotAvailable)
		} else if !transport.Temporary(err) || !skippable() {
			return err
		}
		b.skipped.Store(&failure)
		return nil
	}
}
