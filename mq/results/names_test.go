package results_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/periodic"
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

func TestWaitAfterADebouncedSendReturnsItsOwnResult(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start().work(func(ctx context.Context, j *job) (string, error) {
			switch string(j.Message.Value) {
			case "rejected":
				return "", mq.Reject(errors.New("declined"))
			case "slow":
				testwait.Sleep(3 * time.Second)
			case "recurs":
				return "recurs", c.start().queue.Send(ctx, named("successor", time.Hour))
			}
			return echo(ctx, j)
		})
		for _, previous := range []string{"quick", "rejected", "slow", "recurs"} {
			p.send(named(previous, 0))
			testwait.Sleep(time.Second)
			p.send(named("edit", 5*time.Second))
			require.Equal(t, mq.StateDelayed, p.get("17").State, previous)
			require.Equal(t, done("edit"), p.wait("17"), previous)
		}
	})
}

func TestSuccessorInATransactionLeavesTheResult(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start()
		producer := must(p.client.NewProducer(mq.ProducerConfig{TransactionalID: "worker"}))
		p.work(func(ctx context.Context, _ *job) (string, error) {
			return "ok", producer.Transact(ctx, func(tx *mq.Transaction) error { return p.queue.SendIn(tx, named("next", time.Hour)) })
		})
		p.send(named("first", 0))
		testwait.Sleep(10 * time.Second)
		require.Equal(t, done("ok"), p.get("17"))
	})
}

// Without the handler's context, each successor looks like a new request.
func TestWaitEndsAlthoughAVersionAlwaysWaits(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start()
		p.work(func(ctx context.Context, j *job) (string, error) {
			return string(j.Message.Value), p.queue.Send(t.Context(), named("next", time.Minute))
		})
		p.send(named("first", time.Second))
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		require.Equal(t, done("first"), must(p.Wait(ctx, "17")))
	})
}

func TestEachUnfinishedJobOfAnIDKeepsItsProgress(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		var resumed sync.Map
		p := c.start().work(func(ctx context.Context, j *job) (string, error) {
			minute := j.Message.Tick.Minute()
			if j.Message.Deliveries > 1 {
				resumed.Store(minute, j.Progress)
				return "ok", nil
			}
			return "", mq.RetryAfter(150*time.Second, errors.Join(j.Save(ctx, minute), errors.New("later")))
		})
		p.send(&mq.Message{ID: "17", Key: []byte("ann"), Repeat: &mq.Schedule{Every: time.Minute}})
		testwait.Sleep(5*time.Minute + 10*time.Second)
		for _, minute := range []int{1, 2} {
			progress, _ := resumed.Load(minute)
			require.Equal(t, minute, progress)
		}
		require.Equal(t, 5, p.get("17").Progress)
		require.Equal(t, 1+3, p.rows())
		require.Equal(t, 1, must(p.DeleteKey(t.Context(), "ann")))
		require.Zero(t, p.rows())
	})
}

func TestProgressOfRelease17IsResumedAndDeleted(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start()
		c.ProduceRecords(&mq.Record{
			Topic: "results.exports", Key: []byte(`progress/"17"`),
			Value: []byte(`{"value":8,"origin":{"topic":"exports","partition":0,"offset":3,"ms":1}}`),
		})
		handle := p.Handler(func(_ context.Context, j *job) (string, error) { return fmt.Sprint(j.Progress), nil })
		require.NoError(t, handle(t.Context(), &mq.Message{ID: "17", Topic: "exports", Offset: 3, Timestamp: time.UnixMilli(1)}))
		require.Equal(t, done("8"), p.get("17"))
		require.Equal(t, 1, p.rows())
	})
}

// Of three ticks one becomes a dead letter, and is redriven.
func TestRedrivenTickHidesNoLaterOne(t *testing.T) {
	for _, failing := range []int{1, 3} {
		for _, inCode := range []bool{false, true} {
			withCluster(t, 1, func(t *testing.T, c *cluster) {
				var runs atomic.Int32
				p := c.start().work(func(_ context.Context, j *job) (string, error) {
					tick, _ := periodic.Tick(j.Message)
					minute := cmp.Or(j.Message.Tick, tick).Minute()
					if minute == failing && runs.Add(1) <= 2 {
						return "", mq.Reject(errors.New("declined"))
					}
					return fmt.Sprint(minute), nil
				})
				if inCode {
					p.client.Go(func(ctx context.Context) error {
						return periodic.Run(ctx, p.client, p.queue, periodic.Config{Name: "a", Every: time.Minute, Message: mq.Message{ID: "17"}})
					})
				} else {
					p.send(&mq.Message{ID: "17", Repeat: &mq.Schedule{Every: time.Minute}})
				}
				testwait.Sleep(3*time.Minute + 10*time.Second)

				before := p.get("17")
				for _, want := range []record{before, done("3")} { // it dies once more
					require.Equal(t, 1, must(p.queue.Redrive(t.Context())))
					testwait.Sleep(5 * time.Second)
					require.Equal(t, want, p.get("17"))
				}
			})
		}
	}
}

func TestTickAfterTheClockWasSetBackStoresItsResult(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start()
		for offset, at := range []time.Time{time.Now().AddDate(1, 0, 0), time.Now()} {
			m := &mq.Message{ID: "17", Topic: "exports", Offset: int64(offset), Timestamp: at, Tick: at, Value: fmt.Append(nil, offset)}
			require.NoError(t, p.Handler(echo)(t.Context(), m))
		}
		require.Equal(t, done("1"), p.get("17"))
	})
}

// The previous version is due, but has not reached its topic yet.
func TestWaitPassesOverAVersionThatIsAboutToArrive(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start().work(echo)
		p.send(named("previous", 0), named("edit", 5*time.Second))
		require.Equal(t, done("edit"), p.wait("17"))
	})
}

// Release 17 resumes and erases only the row under that key.
func TestOnlyJobOfAnIDSavesWhereRelease17Looks(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start().work(func(ctx context.Context, j *job) (string, error) {
			return "", mq.RetryAfter(time.Hour, errors.Join(j.Save(ctx, 1), j.Save(ctx, 2), errors.New("later")))
		})
		p.send(&mq.Message{ID: "17"})
		testwait.Sleep(5 * time.Second)
		records := c.Records("results.exports")
		require.Len(t, records, 2)
		for _, r := range records {
			require.Equal(t, `progress/"17"`, string(r.Key))
		}
	})
}

func TestJobsOfAnIDThatSaveAtOnceKeepTheirProgress(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		saveOnce := func(ctx context.Context, j *job) (string, error) {
			if j.Message.Deliveries > 1 {
				assert.EqualValues(t, j.Message.Offset, j.Progress)
				return "ok", nil
			}
			testwait.Sleep(time.Second)
			return "", errors.Join(j.Save(ctx, int(j.Message.Offset)), errors.New("later"))
		}
		workers := []func(context.Context, *mq.Message) error{c.start().Handler(saveOnce), c.start().Handler(saveOnce)}
		deliver := func(offset int64, deliveries int) error {
			return workers[offset%2](t.Context(), &mq.Message{ID: "17", Topic: "exports", Offset: offset + 1, Deliveries: deliveries})
		}

		// None sees another's row, and one worker's write lands when the other's Save has returned.
		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "results.exports", Delay: time.Second})
		var first sync.WaitGroup
		for offset := range int64(3) {
			first.Go(func() { assert.EqualError(t, deliver(offset, 1), "later") })
		}
		first.Wait()
		isOwnKey := func(r *mq.Record) bool { return string(r.Key) != `progress/"17"` }
		shared := slices.DeleteFunc(c.Records("results.exports"), isOwnKey)
		value := func(r *mq.Record) string {
			before, _, _ := strings.Cut(string(r.Value), `,"origin"`)
			return before
		}
		require.Equal(t, value(shared[0]), value(shared[len(shared)-1]), "compaction keeps the first claim")

		for offset := range int64(3) {
			require.NoError(t, deliver(offset, 2))
		}
	})
}

// Release 17 writes the same headers for a successor as for any other version.
func TestSuccessorOfRelease17LeavesTheResult(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start().work(echo)
		p.send(named("first", 0))
		p.wait("17")

		partitions := len(must(p.client.DescribeTopic(t.Context(), delay.Topic)).Partitions)
		partition := batch.PartitionOfKey([]byte("17"), int32(partitions))
		producer := must(p.client.NewProducer(mq.ProducerConfig{Partitioner: func(*mq.Record, int32, int32) int32 { return partition }}))
		successor := &mq.Record{Topic: delay.Topic, Headers: []mq.Header{
			{Key: share.HeaderID, Value: []byte("17")},
			{Key: share.HeaderReplace, Value: []byte("1")},
			{Key: delay.HeaderTopic, Value: []byte("exports")},
			{Key: delay.HeaderPartition, Value: []byte("0")},
			{Key: delay.HeaderNamedWait, Value: []byte("86400000")},
		}}
		require.NoError(t, producer.SendSync(t.Context(), successor))
		require.EqualValues(t, 1, must(p.queue.Info(t.Context())).Delayed)
		require.Equal(t, done("first"), p.get("17"))
		require.Equal(t, done("first"), p.wait("17"))
	})
}
