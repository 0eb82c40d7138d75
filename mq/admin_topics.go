package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/kafka"
	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
	"github.com/vivarium-go/vivarium/mq/internal/client/topicplan"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file creates, deletes and describes topics, and chooses their replicas and retention.

// Client.retry repeats a function after a temporary error, unless final has wrapped that error. The client's cached
// metadata, cluster.View, has only the topics that its producers, consumers and queues use.

// CreateTopic creates a topic and returns when the cluster shows all its partitions with leaders. Errors:
// ErrTopicAlreadyExists, ErrInvalidTopicException, ErrInvalidPartitions, ErrInvalidReplicationFactor, ErrInvalidConfig,
// …
func (c *Client) CreateTopic(ctx context.Context, spec TopicSpec) error {
	return c.CreateTopics(ctx, spec)
}

// CreateTopics creates topics in one request and returns when the cluster shows all their partitions with leaders. Each
// topic succeeds or fails independently; the errors are joined, each an *OpError that names its topic.
func (c *Client) CreateTopics(ctx context.Context, specs ...TopicSpec) error {
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis = c.adminTimeoutMillis()
	var refused error
	for _, spec := range specs {
		if err := spec.checkCounts("create topic"); err != nil {
			refused = errors.Join(refused, err)
			continue
		}
		req.Topics = append(req.Topics, spec.requestTopic())
	}
	if refused != nil && len(req.Topics) == 0 {
		return refused
	}

	var created []string
	err := c.controllerChange(ctx, "create topics", req, func(resp kmsg.Response) (errs []error) {
		for _, t := range resp.(*kmsg.CreateTopicsResponse).Topics {
			errs = appendChangeError(errs, "create topic", t.Topic, t.ErrorCode, t.ErrorMessage)
			if t.ErrorCode == 0 {
				created = append(created, t.Topic)
			}
		}
		return errs
	})
	return errors.Join(refused, err, c.awaitTopics(ctx, created))
}

// checkCounts refuses numbers that would wrap in a request. The brokers check all others.
func (s TopicSpec) checkCounts(op string) error {
	if int(int32(s.Partitions)) != s.Partitions {
		return &OpError{Op: op, Subject: s.Name, Detail: fmt.Sprintf("%d partitions are out of range", s.Partitions), Err: ErrInvalidPartitions}
	}
	if int(int16(s.Replicas)) != s.Replicas {
		return &OpError{Op: op, Subject: s.Name, Detail: fmt.Sprintf("%d replicas are out of range", s.Replicas), Err: ErrInvalidReplicationFactor}
	}
	return nil
}

// requestTopic returns the topic as an entry of a CreateTopics request.
func (s TopicSpec) requestTopic() kmsg.CreateTopicsRequestTopic {
	const unset = -1 // the broker takes the number from the assignment, or else uses its default
	t := kmsg.NewCreateTopicsRequestTopic()
	t.Topic = s.Name
	t.NumPartitions = unset
	t.ReplicationFactor = unset
	if len(s.Assignment) == 0 {
		t.NumPartitions = int32(cmp.Or(s.Partitions, unset))
		t.ReplicationFactor = int16(cmp.Or(s.Replicas, unset))
	}

	for i, replicas := range s.Assignment {
		a := kmsg.NewCreateTopicsRequestTopicReplicaAssignment()
		a.Partition = int32(i)
		a.Replicas = replicas
		t.ReplicaAssignment = append(t.ReplicaAssignment, a)
	}

	for _, name := range slices.Sorted(maps.Keys(s.Configs)) {
		conf := kmsg.NewCreateTopicsRequestTopicConfig()
		conf.Name = name
		conf.Value = new(s.Configs[name])
		t.Configs = append(t.Configs, conf)
	}
	return t
}

// ensureTopic creates a topic if it is missing. It checks first, so an existing topic needs no Create permission.
func (c *Client) ensureTopic(ctx context.Context, name string, configs map[string]string) error {
	return c.ensureTopicWith(ctx, TopicSpec{Name: name, Configs: configs}, c.createWithinRequestLimit)
}

// ensureTopicWith is ensureTopic with a function that creates the topic.
func (c *Client) ensureTopicWith(ctx context.Context, spec TopicSpec, create func(context.Context, TopicSpec) error) error {
	return c.kafka.Retry(ctx, func() error {
		if exists, err := c.topicExists(ctx, spec.Name); err != nil || exists {
			return err
		}
		switch err := create(ctx, spec); {
		case errors.Is(err, ErrTopicAlreadyExists):
			return nil
		case errors.Is(err, ErrUnknownOutcome):
			return err // the next attempt finds out whether the topic exists
		default:
			return kafka.Final(err)
		}
	})
}

func (c *Client) topicExists(ctx context.Context, name string) (bool, error) {
	const allTopics = false
	resp, err := c.cluster.Metadata(ctx, []string{name}, allTopics)
	if err != nil {
		return false, err
	}
	return len(resp.Topics) == 1 && resp.Topics[0].ErrorCode == 0, nil
}

const keyBatchBytesMax = "max.message.bytes"

// createWithinRequestLimit creates a topic. Brokers refuse a max.message.bytes above their limit of a request, which
// the margin of a dead-letter topic can cause. The topic then gets no limit of its own.
func (c *Client) createWithinRequestLimit(ctx context.Context, spec TopicSpec) error {
	err := c.CreateTopic(ctx, spec)
	if !errors.Is(err, ErrInvalidConfig) || spec.Configs[keyBatchBytesMax] == "" {
		return err
	}
	spec.Configs = maps.Clone(spec.Configs)
	spec.Configs[keyBatchBytesMax] = strconv.Itoa(math.MaxInt32)
	return c.CreateTopic(ctx, spec)
}

// ensureOwnedTopic creates a topic if it is missing, with a configuration that marks the topic as owned by a queue.
// Queue.Delete may delete topics with that mark. Apache Kafka does not know the mark, and gets the topic without it.
func (c *Client) ensureOwnedTopic(ctx context.Context, name string, configs map[string]string) error {
	vivarium, err := c.brokersAreVivarium(ctx)
	if err != nil {
		return err
	}
	if !vivarium {
		return c.ensureTopicWith(ctx, TopicSpec{Name: name, Configs: configs}, c.createDurableTopic)
	}
	owned := map[string]string{share.KeyOwned: "true"}
	maps.Copy(owned, configs)
	return c.ensureTopic(ctx, name, owned)
}

func (c *Client) brokersAreVivarium(ctx context.Context) (vivarium bool, _ error) {
	err := c.kafka.Retry(ctx, func() error {
		conn, err := c.cluster.AnyConn(ctx)
		vivarium = err == nil && conn.IsVivarium()
		return err
	})
	return vivarium, err
}

// requireMarks returns an error that names a feature, unless the brokers are vivarium's and send wire.MarksTag.
func (c *Client) requireMarks(ctx context.Context, feature string) error {
	return c.kafka.Retry(ctx, func() error {
		conn, err := c.cluster.AnyConn(ctx)
		if err != nil {
			return err
		}
		if !conn.IsVivarium() {
			return kafka.Final(mqerr.Unsupported(feature))
		}
		if heeds, err := conn.HeedsMarks(ctx); heeds || err != nil {
			return err
		}
		return kafka.Final(fmt.Errorf("upgrade every broker that has replicas: %w", mqerr.Unsupported(feature)))
	})
}

// disownTopic removes the mark of ensureOwnedTopic, so that Queue.Delete keeps the topic. It ignores errors, since the
// client may lack the permission.
func (c *Client) disownTopic(ctx context.Context, name string) {
	if entries, _ := c.DescribeTopicConfigs(ctx, name); byName(entries)[share.KeyOwned].Value != "" {
		_ = c.AlterTopicConfigs(ctx, name, ConfigChange{Name: share.KeyOwned, Delete: true})
	}
}

// DeleteTopics deletes topics, each independently; the errors are joined. It returns when the brokers accept no more
// records for them, but waits only 2 s for a broker that lags or is silent. Error: ErrUnknownTopicOrPartition.
func (c *Client) DeleteTopics(ctx context.Context, names ...string) error {
	return c.deleteTopics(ctx, kmsg.Tags{}, names...)
}

func (c *Client) deleteTopics(ctx context.Context, tags kmsg.Tags, names ...string) error {
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.UnknownTags = tags
	req.TimeoutMillis = c.adminTimeoutMillis()
	req.TopicNames = names
	var deleted []string
	err := c.controllerChange(ctx, "delete topics", req, func(resp kmsg.Response) (errs []error) {
		for _, t := range resp.(*kmsg.DeleteTopicsResponse).Topics {
			errs = appendChangeError(errs, "delete topic", deref(t.Topic), t.ErrorCode, t.ErrorMessage)
			if t.ErrorCode == 0 {
				deleted = append(deleted, deref(t.Topic))
			}
		}
		return errs
	})

	c.awaitDeletion(ctx, deleted)
	view := c.cluster.View()
	inUse := slices.DeleteFunc(deleted, func(name string) bool { return view.Topics.Get(name) == nil })
	if len(inUse) > 0 {
		c.cluster.RefreshSoon(inUse...) // so that idle producers drop the deleted topics
	}
	return err
}

// deletionWaitMax bounds the wait for a broker to learn that a topic is deleted.
const deletionWaitMax = 2 * time.Second

// hasLoneVivariumBroker reports whether the cluster is known to have one broker, which is not Apache Kafka.
func (c *Client) hasLoneVivariumBroker(ctx context.Context) bool {
	if len(c.cluster.View().Brokers) != 1 {
		return false
	}
	conn, err := c.cluster.AnyConn(ctx)
	return err == nil && conn.IsVivarium()
}

// awaitDeletion waits until no broker shows the topics. The controller responds before the leaders know, and until then
// they acknowledge records that are lost with the topic.
func (c *Client) awaitDeletion(ctx context.Context, deleted []string) {
	if len(deleted) == 0 {
		return
	}
	ctx, cancel := c.kafka.Running().WithTimeout(ctx, deletionWaitMax)
	defer cancel()
	if c.hasLoneVivariumBroker(ctx) { // that broker responds only when its own metadata shows the deletion
		return
	}

	var wg sync.WaitGroup
	for broker := range c.cluster.View().Brokers {
		wg.Go(func() { c.awaitDeletionAt(ctx, broker, deleted) })
	}
	wg.Wait()
}

// awaitDeletionAt polls one broker until it shows none of the topics, a request fails, or ctx ends.
func (c *Client) awaitDeletionAt(ctx context.Context, broker int32, deleted []string) {
	req := kmsg.NewPtrMetadataRequest()
	for _, name := range deleted {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}

	shown := func(t kmsg.MetadataResponseTopic) bool { return len(t.Partitions) > 0 }
	for attempt := 1; ; attempt++ {
		resp, err := c.cluster.Request(ctx, broker, transport.QuickClass, req, 0)
		if err != nil || !slices.ContainsFunc(resp.(*kmsg.MetadataResponse).Topics, shown) {
			return
		}
		if c.kafka.Sleep(ctx, c.kafka.Backoff(attempt)) != nil {
			return
		}
	}
}

// CreatePartitions raises a topic's number of partitions to count. It returns when the cluster shows the new partitions
// with leaders, and this client's producers can use them. Other clients follow within about 3 s.
//
// Most keys then go to another partition, and no order holds between a key's records from before and after. Every
// later replay can get a key's old value last. So where order matters, create the topic with enough partitions, or put
// a version into each value. A producer that has used both counts warns.
//
// To keep the order for the present readers only, pause the producers, and call [Client.AwaitGroup] for each group.
// Resume them ten seconds after the growth. Other libraries' producers may keep the old count for five minutes.
//
// It fails with ErrPolicyViolation while a queue with OrderByKey has unfinished jobs on the topic, except delayed ones.
// The brokers search the topic's unfinished jobs for those. If that takes over 4 s, or a partition has no leader, the
// call fails with ErrLeaderNotAvailable. Call again, which continues the search.
func (c *Client) CreatePartitions(ctx context.Context, topic string, count int) error {
	grown := TopicSpec{Name: topic, Partitions: count}
	if err := grown.checkCounts("create partitions of"); err != nil {
		return err
	}

	req := kmsg.NewPtrCreatePartitionsRequest()
	req.TimeoutMillis = c.adminTimeoutMillis()
	t := kmsg.NewCreatePartitionsRequestTopic()
	t.Topic = topic
	t.Count = int32(count)
	req.Topics = append(req.Topics, t)
	err := c.controllerChange(ctx, "create partitions", req, func(resp kmsg.Response) (errs []error) {
		for _, t := range resp.(*kmsg.CreatePartitionsResponse).Topics {
			errs = appendChangeError(errs, "create partitions of", t.Topic, t.ErrorCode, t.ErrorMessage)
		}
		return errs
	})
	if err != nil {
		return err
	}

	if err := c.awaitPartitions(ctx, topic, count); err != nil {
		return &OpError{Op: "wait for the partitions of", Subject: topic, Err: err}
	}
	if err := c.awaitTopics(ctx, []string{topic}); err != nil {
		return err
	}
	if c.cluster.View().Topics.Get(topic) != nil {
		_ = c.cluster.Refresh(ctx, topic) // the partitions exist, and a failed refresh is repeated
	}
	return nil
}

// awaitPartitions waits until a broker shows count partitions of a topic. Apache Kafka responds to a change before its
// brokers know it.
func (c *Client) awaitPartitions(ctx context.Context, topic string, count int) error {
	return c.kafka.Retry(ctx, func() error {
		info, err := c.DescribeTopic(ctx, topic)
		if err != nil {
			return kafka.Final(err)
		}
		if len(info.Partitions) < count {
			return ErrLeaderNotAvailable // temporary, so retry asks again
		}
		return nil
	})
}

// awaitTopics waits until the cluster shows all partitions of the topics with leaders.
func (c *Client) awaitTopics(ctx context.Context, names []string) error {
	return c.awaitLeaders(ctx, names, func(TopicPartition) bool { return true })
}

// awaitLeaders waits until the cluster shows leaders for those partitions of the topics for which matters returns true.
func (c *Client) awaitLeaders(ctx context.Context, names []string, matters func(TopicPartition) bool) error {
	if len(names) == 0 {
		return nil
	}
	err := c.kafka.Retry(ctx, func() error {
		infos, err := c.Topics(ctx, names...)
		if err != nil {
			return err
		}
		for _, info := range infos {
			for _, p := range info.Partitions {
				if p.Leader < 0 && matters(TopicPartition{info.Name, p.Partition}) {
					return fmt.Errorf("%w: %s", ErrLeaderNotAvailable, kafka.NoLeaderReason(transport.Partition(p)))
				}
			}
		}
		return nil
	})
	if err != nil && !errors.Is(err, ErrTopicAuthorizationFailed) { // a user may create what it may not describe
		return &OpError{Op: "wait for the leaders of", Subject: names[0], Err: err}
	}
	return nil
}

// Topics describes the named topics, or all topics if no name is given, sorted by name. Error:
// ErrUnknownTopicOrPartition.
func (c *Client) Topics(ctx context.Context, names ...string) ([]TopicInfo, error) {
	infos, err := c.kafka.Topics(ctx, names...)
	return convertEach(infos, topicInfoOf), err
}

// DescribeTopic describes one topic. Error: ErrUnknownTopicOrPartition.
func (c *Client) DescribeTopic(ctx context.Context, name string) (TopicInfo, error) {
	info, err := c.kafka.DescribeTopic(ctx, name)
	return topicInfoOf(info), err
}

// Apache Kafka's built-in default gives a topic one replica. Topics of jobs, events and dead letters get more.

const (
	keyMinInsync    = "min.insync.replicas"
	durableReplicas = 3
	durableInsync   = 2
)

// createDurableTopic creates a topic on Apache Kafka with up to three replicas, and at least those of spec. If the
// cluster refuses that, the topic gets spec as it is.
func (c *Client) createDurableTopic(ctx context.Context, spec TopicSpec) error {
	replicas := min(len(c.cluster.View().Brokers), durableReplicas)
	if replicas < 2 {
		return c.CreateTopic(ctx, spec)
	}
	preview, err := c.previewTopic(ctx, TopicSpec{Name: spec.Name})
	if errors.Is(err, ErrInvalidReplicationFactor) { // the default is above the number of brokers that run
		return c.CreateTopic(ctx, spec)
	}

	durable := spec
	durable.Replicas = max(replicas, spec.Replicas, int(preview.ReplicationFactor))
	insync, _ := strconv.Atoi(previewedConfig(preview, keyMinInsync))
	if durable.Replicas >= durableReplicas && insync < durableInsync {
		durable.Configs = map[string]string{keyMinInsync: strconv.Itoa(durableInsync)}
		maps.Copy(durable.Configs, spec.Configs)
	}

	err = c.CreateTopic(ctx, durable)
	if refusesConfigs(err) || errors.Is(err, ErrInvalidReplicationFactor) {
		return c.CreateTopic(ctx, spec)
	}
	return err
}

// No default of the brokers may delete an unfinished job or a dead letter (R38). Package topicplan decides which of
// them to override on a topic. This section translates between its values and the brokers' settings, and words its
// warnings.

const (
	keyCleanupPolicy = topicplan.KeyPolicy
	policyDelete     = topicplan.PolicyDelete
	policyCompact    = topicplan.PolicyCompact

	keyRetentionMillis = topicplan.KeyRetention
	keyRetentionBytes  = topicplan.KeySize
	unlimitedRetention = topicplan.Unlimited
)

// deletionKeys are all settings that decide when a topic's records are deleted, and who may change that.
var deletionKeys = []string{
	keyCleanupPolicy, keyRetentionMillis, keyRetentionBytes,
	share.KeyDeleteFinished, share.KeyKeepUnfinished, share.KeyOwned, share.KeyRole, share.KeyTakesLetters, share.KeyLetterSources,
}

func (c configsByName) isOn(key string) bool {
	return strings.EqualFold(strings.TrimSpace(c[key].Value), "true")
}

func (c configsByName) isSetOnTopic(key string) bool {
	return c[key].Source == configSource(kmsg.ConfigSourceDynamicTopicConfig)
}

func (c configsByName) policyHas(policy string) bool {
	return strings.Contains(c[keyCleanupPolicy].Value, policy)
}

// topicSettings reads a topic's deletionKeys.
func (c configsByName) topicSettings(topic string) topicplan.Settings {
	return topicplan.Settings{
		Retention:       c.limit(keyRetentionMillis),
		Size:            c.limit(keyRetentionBytes),
		Deletes:         c.policyHas(policyDelete),
		Compacts:        c.policyHas(policyCompact),
		OwnPolicy:       c.isSetOnTopic(keyCleanupPolicy),
		DeleteFinished:  c.switchOf(share.KeyDeleteFinished),
		Owned:           c.switchOf(share.KeyOwned),
		KeepsUnfinished: c.isOn(share.KeyKeepUnfinished),
		Mark:            topicplan.Mark(c[share.KeyRole].Value),
		HoldsLetters:    share.HoldsLetters(topic, c.ownValue),
	}
}

func (c configsByName) limit(key string) topicplan.Limit {
	isUnlimited := strings.TrimSpace(c[key].Value) == unlimitedRetention
	switch {
	case c.isSetOnTopic(key) && isUnlimited:
		return topicplan.OwnNone
	case c.isSetOnTopic(key):
		return topicplan.OwnLimit
	case !isUnlimited:
		return topicplan.InheritedLimit
	case c[key].Source == configSource(kmsg.ConfigSourceDefaultConfig):
		return topicplan.NoLimitYet
	}
	return topicplan.InheritedNone
}

func (c configsByName) switchOf(key string) topicplan.Switch {
	switch {
	case c.isOn(key):
		return topicplan.On
	case c.isSetOnTopic(key):
		return topicplan.Off
	}
	return topicplan.Unset
}

func configChanges(changes []topicplan.Change) (out []ConfigChange) {
	for _, c := range changes {
		out = append(out, ConfigChange{Name: c.Key, Value: c.Value, Delete: c.Value == ""})
	}
	return out
}

func configsOfNewTopic(settings []topicplan.Change) map[string]string {
	configs := map[string]string{}
	for _, s := range settings {
		configs[s.Key] = s.Value
	}
	return configs
}

// keepForEver turns retention and compaction off in the configuration of a new topic.
func keepForEver(configs map[string]string) {
	maps.Copy(configs, configsOfNewTopic(topicplan.KeepForEver()))
}

// topicUse names what a topic holds, and for whom, in warnings.
type topicUse struct{ contents, user string }

// liftLimits turns off the retention and the compaction that a topic has from the brokers' defaults, and warns of those
// that stay. current has the topic's deletionKeys.
func (c *Client) liftLimits(ctx context.Context, topic string, current configsByName, use topicUse) error {
	changes, warnings := topicplan.LiftLimits(topic, current.topicSettings(topic), keyRetentionMillis, keyRetentionBytes)
	for _, w := range warnings {
		c.warnOfTopic(w, use, current)
	}
	if len(changes) == 0 {
		return nil
	}
	return c.AlterTopicConfigs(ctx, topic, configChanges(changes)...)
}

// warnOfTopic logs a plan's warning once. current has the topic's deletionKeys.
func (c *Client) warnOfTopic(w topicplan.Warning, use topicUse, current configsByName) {
	switch w.Kind {
	case topicplan.OwnLimitStays:
		c.kafka.WarnOnce(kafka.Mistake("topic "+w.Topic), "may lose "+use.contents+": it has a retention of its own", w.Keys[0], current[w.Keys[0]].Value)
	case topicplan.RetentionLifted:
		c.kafka.WarnOnce(kafka.Mistake("the retention of topic "+w.Topic), "is being turned off, since "+use.user+" uses the topic", "settings", w.Keys)
	case topicplan.CompactionLifted:
		c.kafka.WarnOnce(kafka.Mistake("the compaction of topic "+w.Topic), "is being turned off, since "+use.user+" uses the topic")
	case topicplan.CompactionStays:
		c.kafka.WarnOnce(kafka.Mistake("the compaction of topic "+w.Topic), "deletes waiting "+use.contents+" when a later record has the same key",
			"cure", "set the topic's cleanup.policy=delete")
	case topicplan.HistoryIsDeleted:
		c.kafka.WarnOnce(kafka.Mistake("the history of topic "+w.Topic), "is deleted once its queues have finished it, although an EventQueue reads it",
			"cure", "to keep it, make every subscriber an EventQueue, set the topic's queue.delete.finished=false, and choose its retention.ms")
	case topicplan.JobsAreKept:
		c.kafka.WarnOnce(kafka.Mistake("JobQueue "+w.Queue), "leaves finished jobs to the retention of its topic, which was in use before", "topic", w.Topic,
			"cure", "use mq.EventQueue to keep finished records, or set the topic's queue.delete.finished=true to delete them")
	}
}

// addLetterPolicy turns compaction off in the configuration of a dead-letter topic, if that topic is about to be
// created. Unless the brokers' default policy is known to let records expire, it turns retention off too.
func (c *Client) addLetterPolicy(ctx context.Context, topic string, configs map[string]string) error {
	policy, err := c.tryCreating(ctx, TopicSpec{Name: topic})
	switch {
	case errors.Is(err, ErrTopicAlreadyExists), errors.Is(err, ErrTopicAuthorizationFailed): // the real creation decides
		return nil
	case err != nil && !refusesConfigs(err):
		return err
	case policy == "":
		return c.addLetterPolicyUnseen(ctx, topic, configs)
	case strings.Contains(policy, policyDelete):
		configs[keyCleanupPolicy] = policyDelete
	default:
		keepForEver(configs)
	}
	return nil
}

// addLetterPolicyUnseen is addLetterPolicy for brokers that do not tell their default policy.
func (c *Client) addLetterPolicyUnseen(ctx context.Context, topic string, configs map[string]string) error {
	lasting := map[string]string{}
	keepForEver(lasting)
	_, err := c.tryCreating(ctx, TopicSpec{Name: topic, Configs: lasting})
	switch {
	case errors.Is(err, ErrTopicAlreadyExists):
		return nil
	case refusesConfigs(err):
		c.kafka.WarnOnce(kafka.Mistake("topic "+topic), "may compact its dead letters: this client can neither read nor override the brokers' cleanup.policy",
			"err", err, "cure", "set the topic's cleanup.policy=delete")
		return nil
	case err != nil:
		return err
	}

	maps.Copy(configs, lasting)
	c.kafka.WarnOnce(kafka.Mistake("the dead letters of topic "+topic), "will not expire, since this client cannot read the brokers' cleanup.policy",
		"cure", "set the topic's retention.ms")
	return nil
}

// refusesConfigs reports whether the brokers have refused a topic's settings.
func refusesConfigs(err error) bool {
	return errors.Is(err, ErrPolicyViolation) || errors.Is(err, ErrInvalidConfig)
}

// tryCreating validates the creation of a topic, and returns the cleanup policy that it would have, or nothing if the
// brokers do not tell. Most clients may not read the brokers' settings, and so can learn the default only in this way.
func (c *Client) tryCreating(ctx context.Context, spec TopicSpec) (policy string, _ error) {
	preview, err := c.previewTopic(ctx, spec)
	return previewedConfig(preview, keyCleanupPolicy), err
}

// previewTopic validates the creation of a topic, and returns what the brokers tell of it.
func (c *Client) previewTopic(ctx context.Context, spec TopicSpec) (preview kmsg.CreateTopicsResponseTopic, _ error) {
	err := c.kafka.Retry(ctx, func() error {
		exists, err := c.topicExists(ctx, spec.Name)
		if err != nil {
			return err
		}
		if exists {
			return kafka.Final(ErrTopicAlreadyExists)
		}

		req := kmsg.NewPtrCreateTopicsRequest()
		req.TimeoutMillis = c.adminTimeoutMillis()
		req.ValidateOnly = true
		req.Topics = append(req.Topics, spec.requestTopic())
		req.UnknownTags.Set(wire.PolicyTag, []byte{1})
		return c.controllerChange(ctx, "create topics", req, func(resp kmsg.Response) (errs []error) {
			for _, t := range resp.(*kmsg.CreateTopicsResponse).Topics {
				errs = appendChangeError(errs, "create topic", t.Topic, t.ErrorCode, t.ErrorMessage)
				preview = t
			}
			return errs
		})
	})
	return preview, err
}

// previewedConfig returns a setting of a previewed topic. Kafka shows none to a client without DescribeConfigs on it.
func previewedConfig(preview kmsg.CreateTopicsResponseTopic, key string) string {
	for _, config := range preview.Configs {
		if config.Name == key {
			return deref(config.Value)
		}
	}
	return ""
}
