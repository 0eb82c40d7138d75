package crashtest

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/inject"
	"github.com/vivarium-go/vivarium/mq"
)

// copiesMax is how many inputs may have the same id on average. Beyond it, a lost input would hardly ever show.
const copiesMax = 4

// Flow says which output belongs to which input. Checks read committed records only.
type Flow struct {
	// From is the topic of the inputs, and To that of the outputs.
	From, To string
	// ID returns what an input and its output have in common. It gets the records of both topics, and returns "" for
	// one that the checks are to ignore. Inputs with the same id count as one. That could hide a loss, so the checks
	// fail if an id has more than four inputs on average. Nil: the record's value.
	ID func(*mq.Record) string
}

// CheckAtLeastOnce waits until every input has an output. After the cluster's Patience it ends the test, and names the
// first input without one.
func (r *Round) CheckAtLeastOnce(flow Flow) {
	r.t.Helper()
	r.awaitOutputs(flow)
}

// CheckExactlyOnce is CheckAtLeastOnce, and also ends the test if an input has two outputs, or an output has no input.
func (r *Round) CheckExactlyOnce(flow Flow) {
	r.t.Helper()
	if err := r.awaitOutputs(flow).checkSurplus(); err != nil {
		r.t.Fatalf("crashtest: %v", err)
	}
}

// CheckOrderByKey is CheckAtLeastOnce, and also ends the test unless the inputs with one key have their outputs in one
// partition and in the same order. Only an input's first output counts, since a service repeats some after a crash.
func (r *Round) CheckOrderByKey(flow Flow) {
	r.t.Helper()
	if err := r.awaitOutputs(flow).checkOrder(); err != nil {
		r.t.Fatalf("crashtest: %v", err)
	}
}

// awaitOutputs returns the records of a flow once no output is missing.
func (r *Round) awaitOutputs(flow Flow) *comparison {
	r.t.Helper()
	if flow.From == "" || flow.To == "" || flow.From == flow.To {
		r.t.Fatalf("crashtest: a Flow needs two topics, not From %q and To %q", flow.From, flow.To)
	}

	// The last check can come a period before ctx ends, and must not come before Patience is over.
	ctx, cancel := context.WithDeadline(context.Background(), time.Now().Add(r.patience()).Add(r.timing.check))
	defer cancel()
	c := &comparison{Flow: flow, timeOf: r.story.timeOf}
	err := inject.Await(ctx, memnet.Pace(r.Network), r.timing.check, func() error {
		// Another service may still be writing inputs. Reading them last ensures that each output's input is seen.
		c.outputs = indexByID(r.Records(flow.To), flow.ID)
		c.inputs = indexByID(r.Records(flow.From), flow.ID)
		return c.checkMissing()
	})
	if err != nil {
		r.t.Fatalf("crashtest: %v", err)
	}
	return c
}

// index has the records of a topic by their ids.
type index struct {
	ids     []string // each once, by partition and offset
	records map[string][]*mq.Record
	size    int // the number of records
}

func indexByID(records []*mq.Record, idOf func(*mq.Record) string) index {
	x := index{records: map[string][]*mq.Record{}}
	for _, record := range records {
		id := string(record.Value)
		if idOf != nil {
			id = idOf(record)
		}
		if id == "" {
			continue
		}

		if x.records[id] == nil {
			x.ids = append(x.ids, id)
		}
		x.records[id] = append(x.records[id], record)
		x.size++
	}
	return x
}

func (x index) first(id string) *mq.Record { return x.records[id][0] }

// find counts the ids that match, and returns the one with the earliest record.
func (x index) find(matches func(id string) bool) (earliest string, count int) {
	for _, id := range x.ids {
		if !matches(id) {
			continue
		}
		if count == 0 || x.first(id).Timestamp.Before(x.first(earliest).Timestamp) {
			earliest = id
		}
		count++
	}
	return earliest, count
}

// comparison has the inputs and the outputs of a flow at one moment.
type comparison struct {
	Flow
	inputs, outputs index
	timeOf          func(time.Time) string
}

// place says where a record is, and how long after the start of the round it was sent.
func (c *comparison) place(r *mq.Record) string {
	return fmt.Sprintf("%s-%d offset %d, sent at %s", r.Topic, r.Partition, r.Offset, c.timeOf(r.Timestamp))
}

func (c *comparison) checkMissing() error {
	if len(c.inputs.ids) == 0 {
		return fmt.Errorf("%s has no record with an id, so there is nothing to check", c.From)
	}
	if c.inputs.size > copiesMax*len(c.inputs.ids) {
		return fmt.Errorf("the %d records of %s have only %d ids, which would hide a loss: give each input its own", c.inputs.size, c.From, len(c.inputs.ids))
	}

	id, count := c.inputs.find(func(id string) bool { return c.outputs.records[id] == nil })
	if count == 0 {
		return nil
	}

	text := fmt.Sprintf("%d of %d inputs are missing in %s; the first is %.80q (%s)",
		count, len(c.inputs.ids), c.To, id, c.place(c.inputs.first(id)))
	if count == len(c.inputs.ids) && len(c.outputs.ids) > 0 {
		text += fmt.Sprintf("; the outputs have ids like %.80q, so check Flow.ID", c.outputs.ids[0])
	}
	return errors.New(text)
}

func (c *comparison) checkSurplus() error {
	id, count := c.inputs.find(func(id string) bool { return len(c.outputs.records[id]) > 1 })
	if count > 0 {
		copies := c.outputs.records[id]
		return fmt.Errorf("%d of %d inputs are duplicated in %s; the first is %.80q (%s, and %s)",
			count, len(c.inputs.ids), c.To, id, c.place(copies[0]), c.place(copies[1]))
	}

	id, count = c.outputs.find(func(id string) bool { return c.inputs.records[id] == nil })
	if count > 0 {
		return fmt.Errorf("%d of %d outputs have no input in %s; the first is %.80q (%s)",
			count, len(c.outputs.ids), c.From, id, c.place(c.outputs.first(id)))
	}
	return nil
}

// checkOrder compares each input with the one before it of the same key and partition. No output may be missing.
func (c *comparison) checkOrder() error {
	type sequence struct {
		key       string
		partition int32
	}
	last := map[sequence]string{} // the id of each sequence's latest input
	compared := false
	for _, id := range c.inputs.ids {
		input := c.inputs.first(id)
		s := sequence{string(input.Key), input.Partition}
		previous := last[s]
		last[s] = id
		if input.Key == nil || previous == "" {
			continue
		}

		compared = true
		earlier := c.outputs.first(previous)
		later := c.outputs.first(id)
		if later.Partition != earlier.Partition || later.Offset < earlier.Offset {
			return fmt.Errorf("key %.80q is out of order: %.80q (%s) does not follow %.80q (%s) in one partition",
				s.key, id, c.place(later), previous, c.place(earlier))
		}
	}

	if !compared {
		return fmt.Errorf("no two inputs in %s have the same key, so there is no order to check", c.From)
	}
	return nil
}
