package results_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/mq/typed"
)

func echo(_ context.Context, j *job) (string, error) { return string(j.Message.Value), nil }

func TestWaitRightAfterEachReplace(t *testing.T) {
	for _, latency := range []time.Duration{0, 20 * time.Millisecond} {
		t.Run(fmt.Sprint(latency), func(t *testing.T) {
			withCluster(t, 1, func(t *testing.T, c *cluster) {
				if latency > 0 {
					c.Inject(kmsg.ShareAcknowledge, mqtest.Fault{Delay: latency, Times: mqtest.Always, Optional: true})
				}
				p := c.start().work(echo)
				for i := range 30 {
					p.send(named(fmt.Sprint(i), 0))
					require.Equal(t, done(fmt.Sprint(i)), p.wait("17"))
				}
			})
		})
	}
}

func TestOlderJobThatStillRunsHidesNoLaterOne(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start().work(func(ctx context.Context, j *job) (string, error) {
			switch v := string(j.Message.Value); {
			case v == "slow":
				return hang(ctx, j)
			case v == "three" && j.Message.Deliveries == 1:
				return "", mq.RetryAfter(time.Minute, errors.New("later"))
			}
			return echo(ctx, j)
		})
		for _, v := range []string{"slow", "two", "three"} {
			p.send(&mq.Message{ID: "17", Value: []byte(v)})
			testwait.Sleep(5 * time.Second)
		}
		require.Equal(t, done("three"), p.wait("17"))
	})
}

func TestWaitRightAfterEachSendOfAnID(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start().work(echo)
		for i := range 10 {
			p.send(&mq.Message{ID: "17", Value: fmt.Append(nil, i), Delay: time.Duration(i%2) * time.Second})
			require.Equal(t, done(fmt.Sprint(i)), p.wait("17"))
		}
	})
}

func TestWaitReturnsNoResultOfADeletedQueuesJob(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		caller := c.start()
		for _, value := range []string{"old", "new"} { // both have the offset 0
			caller.send(&mq.Message{ID: "17", Value: []byte(value)})
			require.Equal(t, mq.StateReady, caller.get("17").State)
			worker := c.start().work(echo)
			require.Equal(t, done(value), caller.wait("17"))
			require.NoError(t, worker.client.Shutdown(t.Context()))
			must(caller.queue.Delete(t.Context()))
			testwait.Sleep(time.Second)
		}
	})
}

func TestWaitEndsForANameThatRecursQuickly(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start()
		p.work(func(ctx context.Context, _ *job) (string, error) {
			testwait.Sleep(70 * time.Millisecond)
			return "ok", p.queue.Send(ctx, named("next", 1500*time.Millisecond))
		})
		p.send(named("first", 0))
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		_, err := p.Wait(ctx, "17")
		require.NoError(t, err)
	})
}

func TestOlderRunOfAnotherPriorityLeavesTheNewerResult(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start()
		cfg := p.queue.Config()
		cfg.Priorities = 2
		p.queue = must(p.client.NewQueue(cfg))
		p.work(func(ctx context.Context, j *job) (string, error) {
			if string(j.Message.Value) != "old" {
				return echo(ctx, j)
			}
			return "", mq.RetryAfter(time.Minute, errors.New("later"))
		})
		p.send(named("old", 0))
		testwait.Sleep(10 * time.Second)
		urgent := named("new", 0)
		urgent.Priority = 1
		p.send(urgent)
		testwait.Sleep(10 * time.Second)
		require.Equal(t, done("new"), p.get("17"))
	})
}

func TestOlderJobOfAnotherPriorityThatDiesLaterHidesNoNewerOne(t *testing.T) {
	for newer, want := range map[string]record{"new": done("new"), "rejected": {State: mq.StateDead, Reason: "rejected"}} {
		withCluster(t, 1, func(t *testing.T, c *cluster) {
			p := c.start()
			cfg := p.queue.Config()
			cfg.Priorities = 2
			p.queue = must(p.client.NewQueue(cfg))
			p.work(func(ctx context.Context, j *job) (string, error) {
				value := string(j.Message.Value)
				switch {
				case value == "new":
					return value, nil
				case value == "old" && j.Message.Deliveries == 1:
					return "", mq.RetryAfter(time.Minute, errors.New("later"))
				}
				return "", mq.Reject(errors.New(value))
			})
			p.send(&mq.Message{ID: "17", Value: []byte("old")})
			testwait.Sleep(10 * time.Second)
			p.send(&mq.Message{ID: "17", Value: []byte(newer), Priority: 1})
			testwait.Sleep(2 * time.Minute)
			require.Zero(t, p.unfinished())
			require.Equal(t, want, p.get("17"))
		})
	}
}

func TestLatestRunsDeathIsReportedBesideAnOlderRetry(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start().work(func(ctx context.Context, j *job) (string, error) {
			switch string(j.Message.Value) {
			case "old":
				return "", mq.RetryAfter(time.Hour, errors.New("later"))
			case "three":
				return "", mq.Reject(errors.New("declined"))
			}
			return echo(ctx, j)
		})
		for _, v := range []string{"old", "two", "three"} {
			p.send(named(v, 0))
			testwait.Sleep(10 * time.Second)
		}
		require.Equal(t, record{State: mq.StateDead, Reason: "declined"}, p.wait("17"))
	})
}

// Release 16 has stored no origin with the result of a job without Replace.
func TestResultWithoutAnOriginHidesOnlyEarlierDeadLetters(t *testing.T) {
	for _, replace := range []bool{false, true} {
		withCluster(t, 1, func(t *testing.T, c *cluster) {
			p := c.start().work(func(ctx context.Context, j *job) (string, error) {
				if v := string(j.Message.Value); v != "kept" {
					return "", mq.Reject(errors.New(v))
				}
				return echo(ctx, j)
			})
			run := func(value string, replace bool) {
				p.send(&mq.Message{ID: "17", Value: []byte(value), Replace: replace})
				testwait.Sleep(5 * time.Second)
			}
			run("earlier", replace)
			run("kept", false)

			rows := must(table.Open(t.Context(), p.client, table.Config[[]byte]{Topic: "results.exports", Codec: typed.Bytes{}}))
			defer rows.Close()
			for e, err := range rows.List("") {
				require.NoError(t, err)
				require.NoError(t, rows.Put(t.Context(), e.Key, []byte(`{"value":"old"}`)))
			}
			require.Equal(t, done("old"), p.get("17"))

			run("later", replace)
			require.Equal(t, record{State: mq.StateDead, Reason: "later"}, p.wait("17"))
		})
	}
}

// The older job has found no result, and its write is on its way while the newer one stores its own.
func TestOlderResultThatLandsLastReplacesNoNewerOne(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		slow, quick := c.start(), c.start()
		run := func(p *process, offset int64, value string) {
			m := &mq.Message{ID: "17", Topic: "exports", Offset: offset, Timestamp: time.Now(), Value: []byte(value)}
			assert.NoError(t, p.Handler(echo)(t.Context(), m))
		}

		held := c.Inject(kmsg.Produce, mqtest.Fault{Topic: "results.exports", ClientID: slow.host, Hold: true})
		var older sync.WaitGroup
		older.Go(func() { run(slow, 0, "older") })
		held.Wait(1)
		run(quick, 1, "newer")
		held.Remove()
		older.Wait()

		require.Equal(t, done("newer"), quick.get("17"))
		require.Equal(t, done("newer"), slow.get("17"))
		records := c.Records("results.exports")
		require.Contains(t, string(records[len(records)-1].Value), "newer", "compaction keeps the last record")
	})
}

// The log had the newer result, the older one and the repeat. Compaction has removed the first.
func TestRepeatReplacesAnOlderResult(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		c.start()
		const older = `{"topic":"exports","partition":0,"offset":0,"ms":1}`
		for _, value := range []string{
			`{"value":"older","origin":` + older + `}`,
			`{"value":"newer","origin":{"topic":"exports","partition":0,"offset":1,"ms":2},"repeats":1,"corrects":` + older + `}`,
		} {
			c.ProduceRecords(&mq.Record{Topic: "results.exports", Key: []byte(`result/"17"`), Value: []byte(value)})
		}
		require.Equal(t, done("newer"), c.start().get("17"))
	})
}
