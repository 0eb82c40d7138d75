package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/share"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// QueueConfig describes a Queue. Name and Topic have no default.
//
// The fields from Filter to LockDuration are kept by the cluster, as the configuration of the share group Name. Receiving sets them, for all receivers: give
// them all the same. A field that the cluster has no means for makes Receive fail with errors.ErrUnsupported.
type QueueConfig struct {
	// Name names the queue. Receivers with the same name share its messages; queues of other names on the same topic get their own copies.
	Name string
	// Topic holds the messages, for as long as its retention says, handled or not. It is created with the brokers' defaults if it is missing. A new
	// queue begins with its oldest record, and sees committed records only.
	Topic string
	// Priorities is the number of levels of Message.Priority, 8 at most. Level 0 is in Topic, level n in Topic + ".priority" + n. While several levels have
	// messages, each leaves one turn in nine to those below it. 0: 1.
	Priorities int

	// Filter says which of the topic's messages the queue wants. The zero value wants all.
	Filter Filter
	// OrderByKey holds a message back until the one before it with the same Key and Priority is handled or given up.
	OrderByKey bool
	// DuplicateWindow leaves a message out if the last one with the same ID, Key and Priority was sent less than this long before it. 0: none is left out.
	DuplicateWindow time.Duration
	// DeadLetters is the topic that gets the messages which the queue gives up. It is created if it is missing. Apache Kafka wants its name to begin with
	// "dlq.". Empty: as it is set; at first such messages are passed over, and stay in Topic only.
	DeadLetters string
	// DeliveriesMax is how often a message is delivered before it is given up. Brokers allow 2 to 10 unless told otherwise. 0: as it is set, at first 5.
	DeliveriesMax int
	// DurableLocks has the brokers replicate each lock before the receiver gets its message. Locks and delivery counts then outlast leaders and connections: no
	// message goes to a second receiver before the first one's lock has run out. It costs a write for each fetch, and after a failure the messages that were
	// in flight wait for up to LockDuration.
	DurableLocks bool
	// LockDuration is how long a receiver that has gone silent keeps its messages from others. Brokers allow 15 s to 60 s unless told otherwise. 0: as
	// it is set, at first 30 s.
	LockDuration time.Duration

	// RetryBackoff is the wait after a message's first failure; it doubles with each further one, up to RetryBackoffMax. 0: 1 s, and 10 minutes or
	// RetryBackoff if that is more.
	RetryBackoff, RetryBackoffMax time.Duration
	// Concurrency is how many handlers one call of Receive runs at a time. 0: 1.
	Concurrency int
	// InFlightMax is how many messages without a verdict one receiver takes from each broker, for each priority. More make quick handlers faster, and
	// keep messages from other receivers that are idle. 0: twice Concurrency.
	InFlightMax int
}

// Filter says which messages a queue wants: those that meet both Subjects and Headers. Brokers send the queue no others. A changed filter does not bring
// back what the queue has passed.
type Filter struct {
	// Subjects are patterns, one of which Message.Subject must match: words between dots, where * stands for one word and a final > for one or more,
	// as in "orders.*.eu" and "orders.>". Empty: any subject, or none.
	Subjects []string
	// Headers must all be on the message, with these values; with AnyHeader, one of them.
	Headers   map[string]string
	AnyHeader bool
}

const concurrencyMax = 100_000

// withDefaults checks the configuration and fills in what is zero.
func (cfg QueueConfig) withDefaults() (QueueConfig, error) {
	for _, v := range []struct {
		name        string
		value, most int64
	}{
		{"Priorities", int64(cfg.Priorities), share.PrioritiesMax},
		{"DuplicateWindow", int64(cfg.DuplicateWindow), math.MaxInt64},
		{"DeliveriesMax", int64(cfg.DeliveriesMax), math.MaxInt16},
		{"LockDuration", int64(cfg.LockDuration), math.MaxInt64},
		{"RetryBackoff", int64(cfg.RetryBackoff), math.MaxInt64},
		{"RetryBackoffMax", int64(cfg.RetryBackoffMax), math.MaxInt64},
		{"Concurrency", int64(cfg.Concurrency), concurrencyMax},
		{"InFlightMax", int64(cfg.InFlightMax), math.MaxInt32},
	} {
		if v.value < 0 {
			return cfg, fmt.Errorf("mq: QueueConfig.%s is negative", v.name)
		} else if v.value > v.most {
			return cfg, fmt.Errorf("mq: QueueConfig.%s is %d, want %d at most", v.name, v.value, v.most)
		}
	}
	setDefault(&cfg.Priorities, 1)
	setDefault(&cfg.Concurrency, 1)
	setDefault(&cfg.InFlightMax, 2*cfg.Concurrency)
	switch {
	case strings.TrimSpace(cfg.Name) == "" || cfg.Topic == "":
		return cfg, errors.New("mq: QueueConfig needs a Name and a Topic")
	case slices.Contains(cfg.topics(), cfg.DeadLetters):
		return cfg, fmt.Errorf("mq: QueueConfig.DeadLetters is %q, which the queue itself reads", cfg.DeadLetters)
	}
	if err := cmp.Or(transport.CheckString("Name", cfg.Name), checkTopicNames(cfg.topics()...), checkTopicNames(cfg.DeadLetters)); err != nil {
		return cfg, fmt.Errorf("mq: QueueConfig: %w", err)
	}
	return cfg, nil
}

// topics returns the topic of each priority.
func (cfg QueueConfig) topics() []string {
	topics := []string{cfg.Topic}
	for level := 1; level < cfg.Priorities; level++ {
		topics = append(topics, cfg.Topic+".priority"+strconv.Itoa(level))
	}
	return topics
}

// Queue sends and receives messages that are handled one by one: one receiver gets each, what fails comes again later, and what keeps failing goes to the
// dead letters. A message is delivered at least once. All methods are safe for concurrent use.
//
// A queue is a share group (KIP-932) on an ordinary topic, so that other clients can take part. It needs brokers of ours or Apache Kafka 4.2 or later.
type Queue struct {
	c        *Client
	cfg      QueueConfig
	topics   []string // by priority
	filter   string
	producer *Producer
	ctx      context.Context // ends with the queue
	cancel   context.CancelFunc
	wg       sync.WaitGroup // receivers
	handlers callback
	end      ending
	created  onceOK // the topics
	delays   onceOK // the cluster is known to have them

	mu struct {
		sync.Mutex
		closed bool
	}
}

// NewQueue returns a queue. It turns to the cluster when it is first used. Errors are the configuration's, or ErrClosed.
func (c *Client) NewQueue(cfg QueueConfig) (*Queue, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	q := &Queue{c: c, cfg: cfg, topics: cfg.topics(), end: newEnding()}
	if q.filter, err = (*share.Filter)(&cfg.Filter).Text(); err != nil {
		return nil, fmt.Errorf("mq: QueueConfig.Filter: %w", err)
	}
	if q.producer, err = c.NewProducer(ProducerConfig{Partitioner: messagePartitioner}); err != nil {
		return nil, err
	}
	q.ctx, q.cancel = context.WithCancel(context.Background())
	if err := c.adopt(q); err != nil {
		q.cancel()
		return nil, err
	}
	return q, nil
}

// Close ends the contexts of running handlers, waits for them, and gives back the messages that have no verdict. Receive returns ErrClosed. Called from a
// handler it returns at once, and the rest happens behind that. It is idempotent. The queue and its messages stay in the cluster.
func (q *Queue) Close() error {
	q.mu.Lock()
	again := q.mu.closed
	q.mu.closed = true
	q.mu.Unlock()
	if again {
		q.end.again()
		return nil
	}
	q.cancel()
	q.end.end([]*callback{&q.handlers}, func() {
		q.wg.Wait()
		_ = q.producer.Close()
		q.c.disown(q)
	})
	return nil
}

func (q *Queue) called() *callback { return &q.handlers }

// failed names the queue in an error, which may be nil.
func (q *Queue) failed(op string, err error) error {
	if err == nil {
		return nil
	}
	return &OpError{Op: op, Subject: "queue " + q.cfg.Name, Err: err}
}
