package table_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/crashtest"
	"github.com/vivarium-go/vivarium/mq/table"
)

// Each input raises its key's count, and sends a job with the new count. Some fail once, and some are rejected, after
// they have done both.
func TestProcessSurvivesCrashes(t *testing.T) {
	seeds := len(sim.Seeds(t, "1-2", "1"))
	crashtest.Run(t, crashtest.Config{Seeds: seeds}, func(t *testing.T, r *crashtest.Round) {
		r.CreateTopic("in", 4)
		r.CreateTopic("jobs", 2)
		client := r.Connect()
		spec := mq.TopicSpec{Name: "counts", Partitions: 1 + int(r.Seed%3), Configs: map[string]string{"cleanup.policy": "compact"}}
		require.NoError(t, client.CreateTopic(t.Context(), spec))
		r.Service("counter", 3, func(ctx context.Context, p *crashtest.Process) error { return countInputs(ctx, t, p) })
		r.Disturb(func(n int) {
			r.ProduceRecords(&mq.Record{Topic: "in", Key: fmt.Append(nil, "key-", n%7), Value: fmt.Append(nil, n)})
		})
		r.WaitCaughtUp("counts.process", "in")

		counts := map[string]int{}
		var jobs, letters []string
		for _, input := range r.Records("in") {
			if must(strconv.Atoi(string(input.Value)))%23 == 22 {
				letters = append(letters, string(input.Value))
				continue
			}
			counts[string(input.Key)]++
			jobs = append(jobs, fmt.Sprintf("%s made %d", input.Value, counts[string(input.Key)]))
		}
		stored := must(table.Open(t.Context(), client, table.Config[int]{Topic: "counts"}))
		require.NoError(t, stored.Sync(t.Context()))
		require.Equal(t, counts, contents(stored))
		require.ElementsMatch(t, jobs, valuesOf(r.WaitRecords("jobs", len(jobs))))
		require.ElementsMatch(t, letters, valuesOf(r.WaitRecords("dead", len(letters))))
	})
}

func countInputs(ctx context.Context, t *testing.T, p *crashtest.Process) error {
	client, err := p.Connect(ctx)
	if err != nil {
		return err
	}
	counts, err := table.Open(ctx, client, table.Config[int]{Topic: "counts"})
	if err != nil {
		return err
	}
	jobs, err := client.NewQueue(mq.JobQueue("jobs"))
	if err != nil {
		return err
	}

	failed := map[int]bool{}
	cfg := table.ProcessConfig{Input: "in", DeadLetters: "dead", DeliveriesMax: -1}
	err = counts.Process(ctx, cfg, func(tx *mq.Transaction, r *mq.Record, count *int) error {
		if err := p.Call("count"); err != nil { // a fault may stall the function until the partition has another owner
			return err
		}
		n := must(strconv.Atoi(string(r.Value)))
		*count++
		job := &mq.Message{Key: r.Key, Value: fmt.Appendf(nil, "%d made %d", n, *count), Delay: time.Duration(n%2) * time.Second}
		if err := jobs.SendIn(tx, job); err != nil {
			return err
		}

		switch {
		case n%23 == 22:
			return mq.Reject(nil)
		case n%11 == 10 && !failed[n]:
			failed[n] = true
			return errors.New("not yet")
		}
		return nil
	})
	if err != nil && !errors.Is(err, mq.ErrTopicAuthorizationFailed) {
		t.Errorf("Process has ended at a fault that passes: %v", err)
	}
	return err
}

// TestMutants plants mistakes in Process, which its tests must find. Without the flag it only checks that they still
// apply.
//
//	go test ./mq/table -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: "..", Tests: "TestProcessSurvivesCrashes|TestProcessForgets.*"}.Test(t)
}

func valuesOf(records []*mq.Record) (values []string) {
	for _, r := range records {
		values = append(values, string(r.Value))
	}
	return values
}

func contents(tb *table.Table[int]) map[string]int { return content(tb.List("")) }
