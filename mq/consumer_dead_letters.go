package mq

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// deadLetterWriter copies the records that Consumer.Handle gives up to the topic HandleConfig.DeadLetters. The copies
// have the same headers as the dead letters of a Queue, which say where a record came from and why it failed.
type deadLetterWriter struct {
	producer     *Producer
	topic        string
	group        string // of the consumer
	topicCreated onceOK
}

// write writes the dead letter of r, and waits for its acknowledgement. failure is the handler's last error.
func (w *deadLetterWriter) write(ctx context.Context, r *Record, deliveries int, failure error) error {
	if err := w.topicCreated.do(func() error { return w.createTopic(ctx, r.Topic) }); err != nil {
		return err
	}
	w.producer.c.warnOfUnprotectedLetters(ctx, w.topic, r.Topic)

	letter := w.letterOf(r, deliveries, failure)
	if err := w.producer.sendAnySize(ctx, letter); !errors.Is(err, ErrUnknownTopicOrPartition) {
		return err
	}

	// The topic has been deleted since it was created.
	if err := w.createTopic(ctx, r.Topic); err != nil {
		return err
	}
	return w.producer.sendAnySize(ctx, letter)
}

// createTopic creates the dead-letter topic if it is missing, with a size limit that fits the source topic's records.
func (w *deadLetterWriter) createTopic(ctx context.Context, source string) error {
	client := w.producer.c
	if err := client.ensureTopic(ctx, w.topic, client.letterConfigs(ctx, source)); err != nil {
		return err
	}
	client.disownTopic(ctx, w.topic) // if a queue has created the topic, deleting that queue must not delete these letters
	return nil
}

func (w *deadLetterWriter) letterOf(r *Record, deliveries int, failure error) *Record {
	about := share.Letter{Offset: r.Offset, Fate: share.Exhausted, Count: deliveries, Reason: reasonOf(failure)}
	if verdict, _ := VerdictOf(failure); verdict.Reject {
		about.Fate = share.Rejected
	}

	letter := &Record{Topic: w.topic, Key: r.Key, Value: r.Value, Headers: ownHeaders(r)}
	about.Headers(w.group, r.Topic, r.Partition, func(key, value string) {
		letter.Headers = append(letter.Headers, Header{key, []byte(value)})
	})
	return letter
}

// warnOfUnprotectedLetters logs once if dead letters expose records that the ACLs of their source topic protect. A
// broker applies those ACLs to the letters only if their topic lists the source in share.KeyLetterSources. Handle does
// not add the source itself, since that would lock out present readers of the letters.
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
