package mq

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/kafka"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// deadLetterWriter copies the records that have failed their last attempt to the topic HandleConfig.DeadLetters. The
// copies have the same headers as the dead letters of a Queue, which say where a record came from and why it failed.
type deadLetterWriter struct {
	producer     *Producer
	topic        string
	sources      []string // all topics of the consumer
	group        string   // of the consumer
	ofTable      bool     // the group is that of Table.Process
	topicCreated onceOK
	listingDue   atomic.Pointer[time.Time] // when a dead letter is to call listForMetrics, or nil
}

// prepare comes before each dead letter of a source topic.
func (w *deadLetterWriter) prepare(ctx context.Context, source string) error {
	if err := w.topicCreated.do(func() error { return w.createTopic(ctx, source) }); err != nil {
		return err
	}

	due := w.listingDue.Load()
	if due == nil || time.Now().Before(*due) || !w.listingDue.CompareAndSwap(due, nil) {
		return nil
	}
	if settled := w.listForMetrics(ctx); !settled {
		w.listingDue.Store(new(time.Now().Add(listingPause)))
	}
	return nil
}

// write writes the dead letter of r, and waits for its acknowledgement. failure is the handler's last error.
func (w *deadLetterWriter) write(ctx context.Context, r *Record, deliveries int, failure error) error {
	if err := w.prepare(ctx, r.Topic); err != nil {
		return err
	}

	letter := w.letterOf(r, deliveries, failure)
	err := w.producer.sendAnySize(ctx, letter)
	if errors.Is(err, ErrUnknownTopicOrPartition) { // the topic has been deleted since it was created
		w.topicCreated.reset()
		if err := w.prepare(ctx, r.Topic); err != nil {
			return err
		}
		err = w.producer.sendAnySize(ctx, letter)
	}
	if err != nil {
		return err
	}
	w.producer.c.program.noteGivenUp(1)
	return nil
}

// createTopic creates the dead-letter topic if it is missing, with a size limit that fits the source topic's records.
// On vivarium's brokers a new topic names its sources, whose ACLs then cover it.
func (w *deadLetterWriter) createTopic(ctx context.Context, source string) error {
	client := w.producer.c
	configs := client.letterConfigs(ctx, source)
	vivarium, err := client.brokersAreVivarium(ctx)
	if err != nil {
		return err
	}
	if vivarium {
		configs[share.KeyLetterSources] = share.JoinSources(w.sources...)
	}

	if w.ofTable {
		err = w.createTableTopic(ctx, source, configs)
	} else {
		err = w.createPlainTopic(ctx, configs)
	}
	if err != nil || !vivarium {
		return err
	}
	w.addSources(ctx)
	if !w.ofTable && w.group != "" {
		w.listingDue.Store(new(time.Now()))
	}
	return nil
}

const (
	// listingTimeout bounds for how long a dead letter waits for listForMetrics.
	listingTimeout = 10 * time.Second
	// listingPause is the least time between two calls of it.
	listingPause = time.Minute
)

// listForMetrics adds the dead-letter topic to the group's share.KeyConsumerLetters. A failure is only logged. It
// returns false if a later call may succeed, as after an outage or an upgrade of the brokers.
func (w *deadLetterWriter) listForMetrics(ctx context.Context) (settled bool) {
	client := w.producer.c
	bounded, cancel := context.WithTimeout(ctx, listingTimeout)
	defer cancel()

	supported := false
	err := client.kafka.Retry(bounded, func() error {
		entries, err := client.DescribeGroupConfigs(bounded, w.group)
		listed, known := byName(entries)[share.KeyConsumerLetters] // release 17 lacks the key
		supported = known
		if !known || share.HasSource(listed.Value, w.topic) {
			return err
		}
		req := newAlterConfigsRequest(kmsg.ConfigResourceTypeGroupConfig, w.group, []ConfigChange{{Name: share.KeyConsumerLetters, Value: w.topic}})
		req.Resources[0].Configs[0].Op = kmsg.IncrementalAlterConfigOpAppend // other consumers of the group may have other topics
		return client.controllerChange(bounded, "alter configs", req, alterConfigsErrors)
	})
	if err != nil && ctx.Err() == nil {
		w.warnOfUncounted(err)
	}
	return (err == nil && supported) || isDenial(err)
}

func (w *deadLetterWriter) warnOfUncounted(err error) {
	w.producer.c.kafka.WarnOnce(kafka.Mistake("group "+w.group), "has dead letters that no metric counts, because its configuration cannot be set",
		"topic", w.topic, "err", err, "cure", "grant DescribeConfigs and AlterConfigs on the group")
}

// createPlainTopic is createTopic for Consumer.Handle.
func (w *deadLetterWriter) createPlainTopic(ctx context.Context, configs map[string]string) error {
	if err := w.producer.c.addLetterPolicy(ctx, w.topic, configs); err != nil {
		return err
	}
	return w.createUnowned(ctx, configs)
}

// createUnowned is createTopic for dead letters of which the brokers' queues know nothing.
func (w *deadLetterWriter) createUnowned(ctx context.Context, configs map[string]string) error {
	client := w.producer.c
	if err := client.ensureTopic(ctx, w.topic, configs); err != nil {
		return err
	}
	client.disownTopic(ctx, w.topic) // if a queue has created the topic, deleting that queue must not delete these letters
	return nil
}

// createTableTopic is createTopic for Table.Process. A dead input is a change that the table still lacks, so it is kept
// like the dead letter of a JobQueue: without retention, counted, and until it is redriven or dropped. A client that
// lacks the rights for that logs a warning, and writes the dead letter anyway.
func (w *deadLetterWriter) createTableTopic(ctx context.Context, source string, configs map[string]string) error {
	client := w.producer.c
	keepForEver(configs)

	create := w.createManaged
	err := client.kafka.Retry(ctx, func() error { return w.register(ctx, source) })
	if err != nil {
		create = w.createUnowned
	}
	if err != nil && ctx.Err() == nil && !errors.Is(err, errors.ErrUnsupported) {
		w.warnOfUncounted(err)
	}
	if err := create(ctx, configs); err != nil {
		return err
	}

	err = client.kafka.Retry(ctx, func() error {
		current, err := client.topicConfigs(ctx, w.topic, deletionKeys...)
		if err != nil {
			return err
		}
		return client.liftLimits(ctx, w.topic, current, topicUse{contents: "dead letters", user: "Table.Process"})
	})
	if err != nil && ctx.Err() == nil {
		client.kafka.WarnOnce(kafka.Mistake("topic "+w.topic), "may lose dead letters: this client cannot check or turn off its retention", "err", err)
	}
	return ctx.Err()
}

// register names the source and the dead-letter topic in the group's configuration. vivarium's brokers then list the
// group among the queues (share.ProcessInput). Other brokers cause errors.ErrUnsupported.
func (w *deadLetterWriter) register(ctx context.Context, source string) error {
	client := w.producer.c
	conn, err := client.cluster.AnyConn(ctx)
	if err != nil {
		return err
	}
	if !conn.IsVivarium() {
		return kafka.Final(errors.ErrUnsupported)
	}

	entries, err := client.DescribeGroupConfigs(ctx, w.group)
	if err != nil {
		return err
	}
	configs := byName(entries)
	if configs[share.KeyDeadLetters].Value == w.topic && configs[share.KeyLettersFrom].Value == source {
		return nil
	}
	return client.AlterGroupConfigs(ctx, w.group,
		ConfigChange{Name: share.KeyDeadLetters, Value: w.topic}, ConfigChange{Name: share.KeyLettersFrom, Value: source})
}

// createManaged creates the topic of a registered group as a JobQueue does, so that redriven and dropped letters are
// deleted.
func (w *deadLetterWriter) createManaged(ctx context.Context, configs map[string]string) error {
	client := w.producer.c
	configs[share.KeyTakesLetters] = "true"
	if err := client.ensureOwnedTopic(ctx, w.topic, configs); err != nil {
		return err
	}
	client.allowDeletingLetters(ctx, w.topic)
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

// addSources adds the consumer's topics to the sources of a dead-letter topic that it shares with others. It leaves a
// topic without any source alone, since a first one would lock out its present readers. It warns if dead letters then
// expose records that the ACLs of their source protect.
func (w *deadLetterWriter) addSources(ctx context.Context) {
	client := w.producer.c
	entries, _ := client.DescribeTopicConfigs(ctx, w.topic)
	listed, known := byName(entries)[share.KeyLetterSources]
	isMissing := func(source string) bool { return !share.HasSource(listed.Value, source) }
	if !known || !slices.ContainsFunc(w.sources, isMissing) {
		return
	}

	sources := share.JoinSources(w.sources...)
	if listed.Value != "" {
		err := client.AlterTopicConfigs(ctx, w.topic, ConfigChange{Name: share.KeyLetterSources, Value: sources})
		if err == nil {
			return
		}
	}

	_, err := client.DescribeACLs(ctx, ACLFilter{Name: w.topic})
	hasAuthorizer := err == nil || errors.Is(err, ErrClusterAuthorizationFailed)
	if hasAuthorizer && client.kafka.Alerts.LoggedMistakes.Add(kafka.Mistake("letters of "+sources+" in "+w.topic)) {
		client.kafka.Alerts.Warn("clients that may not read a topic can read its dead letters; add the source to the setting "+
			share.KeyLetterSources+" of their topic", "source", sources, "topic", w.topic)
	}
}
