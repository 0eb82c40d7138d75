package mq

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// This file has the warnings and hints for settings that are valid, but seldom intended. Released programs must keep
// running, so none of them is an error.

// mistake names a field whose value is doubtful, such as "QueueConfig.HandlerTimeout".
type mistake string

// warnOnce logs a mistake, unless the client has logged it before.
func (c *Client) warnOnce(m mistake, text string, args ...any) {
	if _, logged := c.alerts.loggedMistakes.LoadOrStore(m, true); !logged {
		c.alerts.Warn(string(m)+" "+text, args...)
	}
}

// warnOfUnits logs each time.Duration of a configuration that looks like a number without its unit.
func (c *Client) warnOfUnits(cfg reflect.Value) {
	for field, v := range cfg.Fields() {
		if field.Type != reflect.TypeFor[time.Duration]() {
			continue
		}
		d := time.Duration(v.Int())
		mayBeBrief := field.Name == "Linger" || strings.HasPrefix(field.Name, "RetryBackoff")
		if !mayBeBrief || d < 10*time.Microsecond {
			c.warnOfUnit(mistake(cfg.Type().Name()+"."+field.Name), d)
		}
	}
}

// warnOfUnit logs a duration under a millisecond, which is the resolution of the brokers.
func (c *Client) warnOfUnit(m mistake, d time.Duration) {
	if d > 0 && d < time.Millisecond {
		c.warnOnce(m, fmt.Sprintf("is %v: a time.Duration counts nanoseconds, so write a unit, as in %d*time.Second", d, d))
	}
}

// openQueuesWarning is how many open Queues may repeat the name of another without a warning.
const openQueuesWarning = 1000

// warnOfOpenQueues logs that the program seems to make Queues without closing them. Queues that receive do not count.
func (c *Client) warnOfOpenQueues() {
	open := map[string]int{}
	repeats := 0
	commonest := ""
	for _, q := range c.queuesIfGrown() {
		if q.receives() {
			continue
		}

		name := q.cfg.Name
		open[name]++
		if open[name] > 1 {
			repeats++
		}
		if open[name] > open[commonest] {
			commonest = name
		}
	}

	if repeats >= openQueuesWarning {
		c.warnOnce("Client.NewQueue", "has made many Queues that are not closed, and each takes memory; call Queue.Close, or share one Queue",
			"open", repeats+len(open), "commonest queue", commonest)
	}
}

// queuesIfGrown returns the open Queues if the client has gained many children since it last returned them.
func (c *Client) queuesIfGrown() (queues []*Queue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.children) < max(c.mu.childrenChecked*5/4, openQueuesWarning) {
		return nil
	}

	c.mu.childrenChecked = len(c.mu.children)
	for child := range c.mu.children {
		if q, ok := child.(*Queue); ok {
			queues = append(queues, q)
		}
	}
	return queues
}

// warnOfPartition logs a Record.Partition that the default partitioner is about to ignore. A record that was sent or
// consumed before has a Partition that the caller has not chosen, and also a Timestamp or an Offset.
func (p *Producer) warnOfPartition(r *Record) {
	if p.partitionsByKey && r.Offset == 0 && r.Timestamp.IsZero() {
		p.c.warnOnce("Record.Partition", "is ignored by the default partitioner; set ProducerConfig.Partitioner to ManualPartitioner",
			"topic", r.Topic, "partition", r.Partition)
	}
}

// isDefaultPartitioner reports whether a partitioner is DefaultPartitioner.
func isDefaultPartitioner(p Partitioner) bool {
	return reflect.ValueOf(p).Pointer() == reflect.ValueOf(DefaultPartitioner).Pointer()
}

const (
	unknownTopicText = "mq consumer: waiting for a topic that the cluster does not know"
	// missingTopicGrace is how long a program has to create a topic after it has created the consumer.
	missingTopicGrace = 2 * time.Second
)

// warnOfMissingTopics logs the consumer's topics and partitions that the cluster still lacks a moment after the start.
func (c *Consumer) warnOfMissingTopics(topics []string) {
	if retry.Sleep(c.ctx, missingTopicGrace) != nil {
		return
	}
	needed := map[string]int32{} // the highest partition
	for _, topic := range c.cfg.Topics {
		if c.client.alerts.usesDefaultLogger { // a Logger hears of the topic at once, from noteTopicsLocked
			needed[topic] = 0
		}
	}
	for tp := range c.cfg.Partitions {
		needed[tp.Topic] = max(needed[tp.Topic], tp.Partition)
	}
	present := func(topic string, partition int32) bool {
		tv := c.client.cluster.View().Topics.Get(topic)
		return tv != nil && int(partition) < len(tv.Partitions)
	}
	maps.DeleteFunc(needed, present)
	if len(needed) == 0 || c.client.cluster.Refresh(c.ctx, topics...) != nil {
		return
	}

	maps.DeleteFunc(needed, present)
	for topic, partition := range needed {
		switch tv := c.client.cluster.View().Topics.Get(topic); {
		case tv == nil:
		case Error(tv.ErrorCode) == ErrUnknownTopicOrPartition:
			c.client.alerts.Warn(unknownTopicText, "topic", topic, "cure", cureOfCode(ErrUnknownTopicOrPartition))
		case tv.ErrorCode == 0:
			c.client.alerts.Warn("mq consumer: waiting for a partition that the cluster does not know", "topic", topic, "partition", partition,
				"cure", "correct the partition's number, or add partitions to the topic")
		}
	}
}

// refusalDetail returns why a group has refused a consumer with err, if the code alone does not tell, or else "".
func (g *consumerGroup) refusalDetail(ctx context.Context, err error) string {
	if !errors.Is(err, ErrInconsistentGroupProtocol) && !errors.Is(err, ErrGroupIDNotFound) {
		return ""
	}
	ctx, cancel := g.consumer.client.running().WithTimeout(ctx, g.consumer.client.cfg.RequestTimeout)
	defer cancel()
	info, failed := g.consumer.client.DescribeGroup(ctx, g.consumer.cfg.Group)
	switch {
	case failed != nil:
		return ""
	case info.Type == "share":
		return "the name belongs to a queue (a share group); give ConsumerConfig.Group another one"
	case info.ProtocolType != "" && info.ProtocolType != "consumer":
		return fmt.Sprintf("the name belongs to a group of protocol type %q; give ConsumerConfig.Group another one", info.ProtocolType)
	case info.Protocol != "" && errors.Is(err, ErrInconsistentGroupProtocol):
		return fmt.Sprintf("the members use the assignor %q, and ConsumerConfig.Assignors must have one in common with them", info.Protocol)
	}
	return ""
}

// warnOfUnprotectedLetters logs once that the ACLs of the consumed topic (source) do not protect the dead letters that
// Consumer.Handle writes. Handle does not turn that protection on, since it would lock out present readers of the
// letters.
func (c *Client) warnOfUnprotectedLetters(ctx context.Context, letters, source string) {
	if _, checked := c.alerts.loggedMistakes.LoadOrStore(mistake("letters of "+source+" in "+letters), true); checked {
		return
	}

	entries, _ := c.DescribeTopicConfigs(ctx, letters)
	sources, known := byName(entries)[share.KeyLetterSources]
	if !known || share.HasSource(sources.Value, source) {
		return
	}

	_, err := c.DescribeACLs(ctx, ACLFilter{Name: source})
	hasAuthorizer := err == nil || errors.Is(err, ErrClusterAuthorizationFailed)
	if hasAuthorizer {
		c.alerts.Warn("clients that may not read a topic can read its dead letters; add the source to the setting "+
			share.KeyLetterSources+" of their topic", "source", source, "topic", letters)
	}
}
