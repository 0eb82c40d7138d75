package crashtest_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/failing"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/crashtest"
)

var brief = crashtest.Config{Seeds: 1, Faults: 1, Cluster: mq.ClusterConfig{Brokers: 1}}

// failureOf returns the output of a round that must fail.
func failureOf(t *testing.T, round func(*crashtest.Round)) string {
	return failing.Output(t, func() {
		crashtest.Run(t, brief, func(_ *testing.T, r *crashtest.Round) {
			r.Patience = 20 * time.Second
			round(r)
		})
	})
}

func hang(context.Context, *crashtest.Process) error   { select {} }
func giveUp(context.Context, *crashtest.Process) error { return errors.New("no licence") }
func burst(context.Context, *crashtest.Process) error  { panic("out of tea") }

func TestMisuseIsNamed(t *testing.T) {
	for name, c := range map[string]struct {
		round func(*crashtest.Round)
		want  string
	}{
		"no Disturb":    {func(*crashtest.Round) {}, "has not called Disturb"},
		"no service":    {func(r *crashtest.Round) { r.Disturb(func(int) {}) }, "an earlier call of Service"},
		"no instance":   {func(r *crashtest.Round) { r.Service("a", 0, billing) }, "a has 0 instances"},
		"no connection": {func(r *crashtest.Round) { disturb(r, giveUp) }, "(?s)no fault hit billing.*started again: no licence.*keep returning"},
		"panic":         {func(r *crashtest.Round) { disturb(r, burst) }, `(?s)billing-\d panics: out of tea.*crashtest_test.burst`},
		"deaf service":  {func(r *crashtest.Round) { disturb(r, hang) }, `(?s)billing-\d has not returned 20s after its context ended.*crashtest_test.hang`},
		"one topic":     {func(r *crashtest.Round) { r.CheckAtLeastOnce(crashtest.Flow{From: "a", To: "a"}) }, "needs two topics"},
		"hanging round": {func(*crashtest.Round) { select {} }, `(?s)not ended within Config.Timeout.*run_test.go.*to run it again`},
		"hanging load": {func(r *crashtest.Round) {
			r.Service("billing", 1, billing)
			r.Disturb(func(int) { select {} })
		}, `(?s)the load has not returned.*run_test.go`},
	} {
		t.Run(name, func(t *testing.T) { require.Regexp(t, c.want, failureOf(t, c.round)) })
	}
}

func TestRunRefuses(t *testing.T) {
	output := failing.Output(t, func() {
		for _, cfg := range []crashtest.Config{{Seeds: -1}, {Faults: -2}, {Parallel: 2}, {Cluster: mq.ClusterConfig{DataDir: t.TempDir()}}} {
			t.Run("", func(t *testing.T) { crashtest.Run(t, cfg, none.consumerRound) })
		}
		synctest.Test(t, func(t *testing.T) { crashtest.Run(t, brief, none.consumerRound) })
	})
	require.Regexp(t, "(?s)Seeds is -1.*Faults is -2.*needs RealTime.*has a DataDir.*outside synctest.Test", output)
}

// A record "a1" has the key "a". One that ends in ' goes to partition 2, and the others to partition 1.
func TestChecks(t *testing.T) {
	const passes = "the check has passed"
	atLeastOnce, exactlyOnce, order := (*crashtest.Round).CheckAtLeastOnce, (*crashtest.Round).CheckExactlyOnce, (*crashtest.Round).CheckOrderByKey
	flow := crashtest.Flow{From: "in", To: "out", ID: func(r *mq.Record) string { return strings.Trim(string(r.Value), "'-") }}
	for i, c := range []struct {
		check         func(*crashtest.Round, crashtest.Flow)
		in, out, want string
	}{
		{atLeastOnce, "a1 a2 -", "a2 a1 a2 b1", passes},
		{atLeastOnce, "a1 b1' a2", "a1", `2 of 3 inputs are missing in out; the first is "b1" (in-2 offset 0, sent at `},
		{atLeastOnce, "a1", "b1", `ids like "b1", so check Flow.ID`},
		{atLeastOnce, "-", "a1", "nothing to check"},
		{atLeastOnce, "a1 a1 a1 a1 a1", "a1", "would hide a loss"},
		{exactlyOnce, "a1 a1 a2", "a2 a1 - -", passes},
		{exactlyOnce, "a1 a2", "a1", "are missing"},
		{exactlyOnce, "a1 a2", "a1 a2 a2'", `1 of 2 inputs are duplicated in out; the first is "a2"`},
		{exactlyOnce, "a1", "a1 b1", `have no input in in; the first is "b1"`},
		{order, "a1 b1 a2 a3", "b1 a1 a2 a1 a3", passes},
		{order, "a1 a2", "a2 a1 a2", `key "a" is out of order: "a2"`},
		{order, "a1 a2", "a1 a2'", "is out of order"},
		{order, "a1 b1", "a1 b1", "no order to check"},
	} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			output := failureOf(t, func(r *crashtest.Round) { // it fails in any case, for want of Disturb
				fill(r, "in", c.in)
				fill(r, "out", c.out)
				c.check(r, flow)
				fmt.Println(passes)
			})
			require.Contains(t, output, c.want)
		})
	}
}

// A check that waits a day for an output reads the topics a few times, and still sees an output at the last moment.
func TestChecksRestWhileNothingIsWritten(t *testing.T) {
	const day = 24 * time.Hour
	crashtest.Run(t, crashtest.Config{Seeds: 1, Faults: 1, Cluster: brief.Cluster, Timeout: 2 * day}, func(t *testing.T, r *crashtest.Round) {
		r.Patience = day
		fill(r, "in", "a1")
		fill(r, "out", "")
		time.AfterFunc(day-time.Second, func() { r.Produce("out", "a1") })

		reads := 0
		r.CheckExactlyOnce(crashtest.Flow{From: "in", To: "out", ID: func(record *mq.Record) string {
			reads++
			return string(record.Value)
		}})
		require.Less(t, reads, 100)

		disturb(r, billing) // a round fails without it
	})
}

func fill(r *crashtest.Round, topic, values string) {
	r.CreateTopic(topic, 3)
	for value := range strings.FieldsSeq(values) {
		partition := int32(1 + strings.Count(value, "'"))
		r.ProduceRecords(&mq.Record{Topic: topic, Partition: partition, Key: []byte(value[:1]), Value: []byte(value)})
		time.Sleep(time.Second)
	}
}

// This round has every kind of fault, on one broker. Its crashed processes have no network, and never return.
func TestCrashedProcessesMayHang(t *testing.T) {
	cfg := brief
	cfg.Faults = 18
	crashtest.Run(t, cfg, func(t *testing.T, r *crashtest.Round) {
		dials := make(chan error, 100)
		disturb(r, func(ctx context.Context, p *crashtest.Process) error {
			err := billing(ctx, p)
			if p.Alive() {
				return err
			}
			r.Network.Heal()
			_, err = p.DialContext(context.Background(), "tcp", p.Addrs[0])
			dials <- err
			select {}
		})
		r.CheckAtLeastOnce(invoicing)

		require.NotEmpty(t, dials)
		for range len(dials) {
			require.Error(t, <-dials)
		}
	})
}
