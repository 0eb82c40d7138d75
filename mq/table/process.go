package table

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"reflect"

	"github.com/vivarium-go/vivarium/mq"
)

// DeleteKey is the result by which the function of [Table.Process] deletes its key. It is no failure: what the function
// has sent is committed. It may be wrapped.
//
//lint:ignore ST1012 like fs.SkipDir, it names an action
var DeleteKey = errors.New("table: delete the key")

// ProcessConfig says which records [Table.Process] applies to a table. Input has no default.
type ProcessConfig struct {
	// Input is the topic of the records. It need not exist yet. A table has one input, which all replicas must name.
	Input string
	// HandleConfig says what happens to a record whose function fails.
	mq.HandleConfig
	// Partitioner is the one that the input's producers use. Process rejects a record in another partition than this
	// one chooses, since its key could have two writers. mq.ManualPartitioner turns the check off. Nil:
	// mq.DefaultPartitioner. It also places what tx.Send sends to the input. Queue.SendIn always uses the default, so
	// timers need that.
	Partitioner mq.Partitioner
}

// Process calls fn for each committed record of the input, with the current value of the record's key. The value that
// fn leaves in v, what it sends with tx, and the input's position are committed together, so each record changes its
// key exactly once. Every replica of a service makes the same call, and they share the input's partitions.
//
// A key without a value has V's zero value, and stays without one if fn leaves that as it is. To delete the key, fn
// returns [DeleteKey]. Reads of the table show a change a moment after its commit, also to fn.
//
// If fn returns another error or panics, nothing of that call is stored or sent. The record is retried and given up as
// by [mq.Consumer.Handle], while the other partitions go on. A record without a key is rejected. After a crash or a
// rebalance fn may see a record again, so it should have no effects but through v and tx.
//
// Process must be the table's only writer. While it runs, Put and Delete of this Table fail. Those of another Table,
// and records that anybody sends to the table's topic, are not detected, and may be overwritten. Add partitions to the
// input only while nothing is sent to it; a record or timer that waits in its key's former partition is rejected.
//
// The position belongs to the consumer group that is named as the table's topic with ".process" appended, and the
// transactional ids begin with that name. A group without a position starts at the input's first record.
//
// Process runs until ctx ends or Client.Shutdown begins, and then returns nil. It outlasts faults of the cluster, and
// logs those that last. It returns the errors of Consumer.Handle; mq.ErrClosed; mq.ErrInvalidConfig if the table is
// being processed with another input; and a broker's refusal that no retry mends, such as a missing right.
func (t *Table[V]) Process(ctx context.Context, cfg ProcessConfig, fn func(tx *mq.Transaction, r *mq.Record, v *V) error) error {
	switch {
	case fn == nil:
		return errors.New("table: Process needs a function")
	case cfg.Input == "":
		return errors.New("table: ProcessConfig needs an Input")
	case cfg.Input == t.s.topic || cfg.DeadLetters == t.s.topic || cfg.DeadLetters == cfg.Input:
		return fmt.Errorf("table: ProcessConfig.Input is %q, DeadLetters %q, and the table's topic %q; each needs a topic of its own",
			cfg.Input, cfg.DeadLetters, t.s.topic)
	}
	if cfg.Partitioner == nil {
		cfg.Partitioner = mq.DefaultPartitioner
	}

	update := func(tx *mq.Transaction, r *mq.Record, old []byte) ([]byte, error) {
		return t.update(old, func(v *V) error { return fn(tx, r, v) })
	}
	return t.opError("process", t.s.process(ctx, cfg, update))
}

// update returns the encoded value that change makes of old. In both, nil is no value. A codec may share bytes with the
// values, so it gets a copy, and its result is copied.
func (t *Table[V]) update(old []byte, change func(*V) error) ([]byte, error) {
	var v V
	if old != nil {
		decoded, err := t.values.Decode(bytes.Clone(old))
		if err != nil {
			return nil, fmt.Errorf("the key's value in the table: %w", err)
		}
		v = decoded
	}

	err := change(&v)
	switch {
	case errors.Is(err, DeleteKey):
		return nil, nil
	case err != nil:
		return nil, err
	case old == nil && reflect.ValueOf(&v).Elem().IsZero():
		return nil, nil
	}
	value, err := t.values.Encode(v)
	return bytes.Clone(value), err
}
