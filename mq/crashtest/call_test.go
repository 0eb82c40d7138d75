package crashtest_test

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/failing"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/crashtest"
)

// table is a fake database that counts the rows of each order.
type table struct {
	mu   sync.Mutex
	rows map[string]int
}

func (db *table) count(order string) int {
	db.mu.Lock()
	defer db.mu.Unlock()
	return db.rows[order]
}

func (db *table) insert(p *crashtest.Process, order string, unique bool) error {
	if err := p.Call("insert"); err != nil {
		return err
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	if !unique || db.rows[order] == 0 {
		db.rows[order]++
	}
	return nil
}

func (m mistake) databaseRound(t *testing.T, r *crashtest.Round) {
	db := &table{rows: map[string]int{}}
	disturb(r, func(ctx context.Context, p *crashtest.Process) error {
		client, err := p.Connect(ctx)
		if err != nil {
			return err
		}
		defer client.Close()
		consumer := must(client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}))
		return consumer.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, order *mq.Record) error {
			return m.store(p, db, string(order.Value))
		})
	})

	r.WaitCaughtUp("billing")
	for _, order := range r.Records("orders") {
		if n := db.count(string(order.Value)); n != 1 {
			t.Fatalf("%s has %d rows", order.Value, n)
		}
	}
}

func (m mistake) store(p *crashtest.Process, db *table, order string) error {
	if err := p.Call("select"); err != nil {
		return err
	}
	if db.count(order) > 0 {
		return nil
	}

	err := db.insert(p, order, m != checksThenInserts)
	if m == ignoresDatabaseError {
		return nil
	}
	return err
}

// The service sends no Produce, and one broker cannot move its leaders.
func TestEveryFaultHits(t *testing.T) {
	cfg := brief
	cfg.Faults = 15
	output := failing.Output(t, func() {
		crashtest.Run(t, cfg, none.databaseRound)
		t.Fatal("the round has failed:", t.Failed())
	})
	require.Contains(t, output, "the round has failed: false")
	require.NotContains(t, output, "no hit")
	require.Regexp(t, `billing-\d's call of \w+ fails`, output)
	require.Regexp(t, `billing-\d's call of \w+ stalls`, output)
}
