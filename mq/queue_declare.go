package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/share"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// onceOK runs a function until it has succeeded once. Callers that come together all run it, each within its own context.
type onceOK struct{ done atomic.Bool }

func (o *onceOK) do(fn func() error) error {
	if o.done.Load() {
		return nil
	}
	err := fn()
	if err == nil {
		o.done.Store(true)
	}
	return err
}

func unsupported(what string) error {
	return fmt.Errorf("these brokers have no means for %s: %w", what, errors.ErrUnsupported)
}

// ensureTopic creates a topic if it is missing. It looks first, so that a client without the right to create gets by.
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

func (q *Queue) createTopics(ctx context.Context) error {
	return q.created.do(func() error {
		for _, topic := range q.topics {
			if err := q.c.ensureTopic(ctx, topic, nil); err != nil {
				return err
			}
		}
		return nil
	})
}

// configsByName is the configuration of a group or of a topic.
type configsByName map[string]ConfigEntry

func byName(entries []ConfigEntry) configsByName {
	out := make(configsByName, len(entries))
	for _, e := range entries {
		out[e.Name] = e
	}
	return out
}

// ours says that a group's configuration is from brokers that have delays, and take remarks with acknowledgements.
func (c configsByName) ours() bool { return c[share.KeyFilter].Name != "" }

func (q *Queue) groupSettings(ctx context.Context) (configsByName, error) {
	err := q.c.retry(ctx, func() error {
		conn, err := q.c.cluster.AnyConn(ctx)
		if err != nil {
			return err
		}
		return conn.SetVersion(kmsg.NewPtrShareFetchRequest())
	})
	if errors.Is(err, ErrVersion) {
		err = unsupported("queues, which need the share groups of Kafka 4.2 on every broker")
	}
	if err != nil {
		return nil, err
	}
	entries, err := q.c.DescribeGroupConfigs(ctx, q.cfg.Name)
	return byName(entries), err
}

// queueSetting is a value that a group's configuration is to have. field names what asks for it, unless a cluster without the key will do.
type queueSetting struct{ key, value, field string }

// settings returns what the configuration of a group, which is as has says, is to be.
func (q *Queue) settings(has configsByName) []queueSetting {
	cfg := &q.cfg
	asked := func(yes bool, field string) string { return [...]string{"", "QueueConfig." + field}[btoi(yes)] }
	out := []queueSetting{
		{share.KeyIsolation, "read_committed", "queues"},
		{share.KeyRenew, "true", ""},
		{share.KeyFilter, q.filter, asked(q.filter != "", "Filter")},
		{share.KeyOrdered, strconv.FormatBool(cfg.OrderByKey), asked(cfg.OrderByKey, "OrderByKey")},
		{share.KeyDurableLocks, strconv.FormatBool(cfg.DurableLocks), asked(cfg.DurableLocks, "DurableLocks")},
		{share.KeyDuplicateWindow, strconv.FormatInt(millisUp(cfg.DuplicateWindow), 10), asked(cfg.DuplicateWindow > 0, "DuplicateWindow")},
	}
	if has[share.KeyReset].Default { // else an administrator has chosen
		out = append(out, queueSetting{share.KeyReset, "earliest", "queues"})
	}
	if cfg.DeliveriesMax > 0 {
		out = append(out, queueSetting{share.KeyDeliveriesMax, strconv.Itoa(cfg.DeliveriesMax), "QueueConfig.DeliveriesMax"})
	}
	if cfg.LockDuration > 0 {
		out = append(out, queueSetting{share.KeyLockDuration, strconv.FormatInt(millisUp(cfg.LockDuration), 10), "QueueConfig.LockDuration"})
	}
	switch {
	case cfg.DeadLetters == "": // a receiver that does not know of them must not switch them off
	case has.ours():
		out = append(out, queueSetting{share.KeyDeadLetters, cfg.DeadLetters, ""})
	default:
		out = append(out, queueSetting{share.KeyLetterTopic, cfg.DeadLetters, "QueueConfig.DeadLetters"}, queueSetting{share.KeyLetterCopy, "true", ""})
	}
	return out
}

// changes returns what makes a configuration as wanted.
func (c configsByName) changes(wanted []queueSetting) (out []ConfigChange, err error) {
	for _, s := range wanted {
		if e, known := c[s.key]; known && e.Value != s.value {
			out = append(out, ConfigChange{Name: s.key, Value: s.value})
		} else if !known && s.field != "" {
			return nil, unsupported(s.field)
		}
	}
	return out, nil
}

// declare makes the cluster as the queue's configuration says, and returns the group's.
func (q *Queue) declare(ctx context.Context) (configsByName, error) {
	has, err := q.groupSettings(ctx)
	if err != nil {
		return nil, err
	}
	if _, err := has.changes(q.settings(has)); err != nil {
		return nil, err
	}
	if err := q.createTopics(ctx); err != nil {
		return nil, err
	}
	if err := q.declareLetters(ctx, has.ours()); err != nil {
		return nil, err
	}
	// Every broker has to know before it is asked for messages: else it would begin at the topic's end, or without the filter.
	err = q.c.retry(ctx, func() error {
		var missing []ConfigChange
		for id := range q.c.cluster.View().Brokers {
			if has, err = q.configsAt(ctx, id, kmsg.ConfigResourceTypeGroupConfig, q.cfg.Name); err != nil {
				return err
			}
			changes, err := has.changes(q.settings(has))
			if err != nil { // this one is of an earlier release
				return final(err)
			} else if len(changes) > 0 {
				missing = changes
			}
		}
		if len(missing) == 0 {
			return nil
		}
		return cmp.Or(q.c.AlterGroupConfigs(ctx, q.cfg.Name, missing...), fmt.Errorf("a broker does not have %s yet", missing[0].Name))
	})
	return has, err
}

// configsAt asks one broker, once.
func (q *Queue) configsAt(ctx context.Context, broker int32, kind kmsg.ConfigResourceType, name string) (configsByName, error) {
	entries, err := q.c.describeConfigs(ctx, kind, name, func(build func() kmsg.Request) (kmsg.Response, error) {
		resp, err := q.c.cluster.Request(ctx, broker, transport.QuickClass, build(), 0)
		if err != nil {
			q.c.cluster.RefreshSoon()
		}
		return resp, final(err)
	})
	return byName(entries), err
}

// letterBytes is about how much a dead letter has beyond its message, at most.
const letterBytes = 8 << 10

// ensureLetterTopic creates a topic for the dead letters of another if it is missing, with room for the largest message of that.
func (c *Client) ensureLetterTopic(ctx context.Context, name, of string) error {
	const key = "max.message.bytes"
	entries, _ := c.DescribeTopicConfigs(ctx, of) // without an answer, Kafka's default is the best guess
	size, _ := strconv.ParseInt(byName(entries)[key].Value, 10, 31)
	return c.ensureTopic(ctx, name, map[string]string{key: strconv.FormatInt(max(size, 1<<20)+letterBytes, 10)})
}

// declareLetters makes the topic of dead letters meet the rules of KIP-1191. Apache's brokers would else drop them with a line in their log.
func (q *Queue) declareLetters(ctx context.Context, ours bool) error {
	name := q.cfg.DeadLetters
	if name == "" {
		return nil
	}
	for id := range q.c.cluster.View().Brokers {
		has, _ := q.configsAt(ctx, id, kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(id))) // few clients may ask this
		if prefix := has[share.KeyLetterPrefix]; !(ours && prefix.Default) && !strings.HasPrefix(name, prefix.Value) {
			return fmt.Errorf("QueueConfig.DeadLetters is %q, and the brokers' %s is %q: %w", name, prefix.Name, prefix.Value, ErrInvalidConfig)
		}
	}
	if err := q.c.ensureLetterTopic(ctx, name, q.cfg.Topic); err != nil {
		return err
	}
	return q.c.retry(ctx, func() error {
		entries, err := q.c.DescribeTopicConfigs(ctx, name)
		if err != nil || slices.ContainsFunc(entries, func(e ConfigEntry) bool { return e.Name == share.KeyTakesLetters && e.Value == "true" }) {
			return err
		}
		return q.c.AlterTopicConfigs(ctx, name, ConfigChange{Name: share.KeyTakesLetters, Value: "true"})
	})
}
