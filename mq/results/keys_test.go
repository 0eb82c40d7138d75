package results_test

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/results"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/mq/typed"
)

func keyed(key, id string) *mq.Message {
	return &mq.Message{ID: key + "/" + id, Key: []byte(key), Value: []byte(id)}
}

func (p *process) findKey(key string) map[string]record { return must(p.FindKey(p.Context(), key)) }

func TestFindKeyAndDeleteKey(t *testing.T) {
	const erased, kept = "plumless", "buckeroo"
	require.Equal(t, crc32.ChecksumIEEE([]byte(erased)), crc32.ChecksumIEEE([]byte(kept)))
	withCluster(t, 3, func(t *testing.T, c *cluster) {
		api := c.start()
		c.start().work(func(ctx context.Context, job *job) (string, error) {
			switch string(job.Message.Value) {
			case "dead":
				return "", mq.Reject(errors.New("no address"))
			case "running":
				require.NoError(t, job.Save(ctx, 7))
				<-ctx.Done()
			}
			return "pdf", ctx.Err()
		})
		for _, key := range []string{erased, kept} {
			delayed := keyed(key, "delayed")
			delayed.Delay = keep
			api.send(keyed(key, "done"), keyed(key, "dead"), keyed(key, "running"), delayed, &mq.Message{Key: []byte(key), Delay: keep})
		}
		testwait.Sleep(5 * time.Second)
		recordsOf := func(key string) map[string]record {
			return map[string]record{
				key + "/done":    {State: results.StateDone, Result: "pdf"},
				key + "/dead":    {State: mq.StateDead, Reason: "no address"},
				key + "/running": {State: mq.StateRunning, Progress: 7},
				key + "/delayed": {State: mq.StateDelayed},
			}
		}
		require.Equal(t, recordsOf(erased), api.findKey(erased))

		require.Equal(t, 4, must(api.queue.CancelKey(t.Context(), erased)))
		require.Equal(t, 2, must(api.DeleteKey(t.Context(), erased)), "a result, and a progress")
		require.Empty(t, api.findKey(erased))
		require.Empty(t, c.start().findKey(erased))
		api.requireNoJob(erased + "/done")
		require.Zero(t, must(api.DeleteKey(t.Context(), erased)))
		require.Equal(t, recordsOf(kept), api.findKey(kept))

		api.send(keyed(erased, "done"))
		testwait.Sleep(keep / 2)
		require.Equal(t, "pdf", api.get(erased+"/done").Result, "the deletion ends no later result of the ID")
	})
}

// Release 16 has stored only the checksum of a key.
func TestDeleteKeyReportsResultsWithoutAKey(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start().work(func(context.Context, *job) (string, error) { return "pdf", nil })
		p.send(keyed("A", "old"))
		testwait.Sleep(keep / 2)
		rows := must(table.Open(t.Context(), p.client, table.Config[[]byte]{Topic: "results.exports", Codec: typed.Bytes{}}))
		defer rows.Close()
		old := fmt.Appendf(nil, `{"value":"pdf","keySum":%d}`, crc32.ChecksumIEEE([]byte("A")))
		require.NoError(t, rows.Put(t.Context(), `result/"A/old"`, old))
		p.send(keyed("A", "new"), keyed("B", "new"))
		testwait.Sleep(5 * time.Second)

		n, err := p.DeleteKey(t.Context(), "A")
		require.ErrorIs(t, err, mq.ErrInvalidRecordState)
		require.ErrorContains(t, err, "1 results of an earlier release")
		require.Equal(t, 1, n)
		p.requireNoJob("A/new")
		require.Equal(t, "pdf", p.get("A/old").Result, "it may be another key's")
		require.Equal(t, 1, must(p.DeleteKey(t.Context(), "B")))

		testwait.Sleep(keep/2 + time.Minute)
		require.Zero(t, must(p.DeleteKey(t.Context(), "A")))
	})
}

func TestDeleteKeyTakesManyResults(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start().work(func(context.Context, *job) (string, error) { return "pdf", nil })
		const key = "\xff"
		var ids []string
		for i := range 300 {
			m := keyed(key, fmt.Sprint(i))
			p.send(m)
			ids = append(ids, m.ID)
		}
		testwait.Sleep(time.Minute)
		require.ElementsMatch(t, ids, slices.Collect(maps.Keys(p.findKey(key))))
		require.Equal(t, len(ids), must(p.DeleteKey(t.Context(), key)))
		require.Empty(t, p.findKey(key))

		testwait.Sleep(2 * time.Minute)
		waiting := must(p.client.DelayedMessages(t.Context(), func(string) bool { return true }))
		require.Empty(t, waiting, "the tombstones, which have the IDs, do not wait for the results' expiry")

		_, err := p.DeleteKey(t.Context(), "")
		require.ErrorIs(t, err, mq.ErrInvalidRequest)
		_, err = p.FindKey(t.Context(), "")
		require.ErrorIs(t, err, mq.ErrInvalidRequest)
	})
}

func TestResultThatIsOnItsWayDoesNotOutlastAnErasure(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		api := c.start()
		worker := c.start().work(func(context.Context, *job) (string, error) { return "pdf", nil })
		slow := c.Inject(kmsg.Produce, mqtest.Fault{ClientID: worker.host, Topic: "results.exports", Hold: true})
		api.send(keyed("A", "late"))
		testwait.Sleep(time.Second)

		require.Equal(t, 1, must(api.queue.CancelKey(t.Context(), "A")))
		require.Zero(t, must(api.DeleteKey(t.Context(), "A")))
		slow.Remove()
		testwait.Sleep(5 * time.Second)
		api.requireNoJob("A/late")
	})
}

// An older job's result has landed behind a newer one, which its worker therefore writes again.
func TestRepeatedResultDoesNotOutlastAnErasure(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		api, worker := c.start(), c.start().work(echo)
		repeat := landBehindANewerResult(c, api, worker, mqtest.Fault{Hold: true})
		testwait.Sleep(2 * time.Second)

		require.Equal(t, 1, must(api.queue.CancelKey(t.Context(), "A")))
		require.Equal(t, 1, must(api.DeleteKey(t.Context(), "A")))
		repeat.Remove()
		testwait.Sleep(5 * time.Second)
		require.Empty(t, api.findKey("A"))
	})
}

func TestFailedRepeatOfAResultRunsNoJobAgain(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		var runs atomic.Int64
		api, worker := c.start(), c.start().work(func(ctx context.Context, j *job) (string, error) {
			runs.Add(1)
			return echo(ctx, j)
		})
		landBehindANewerResult(c, api, worker, mqtest.Fault{Err: mq.ErrInvalidRecord})

		testwait.Sleep(time.Minute)
		require.Zero(t, api.unfinished())
		require.EqualValues(t, 1, runs.Load())
	})
}

// Neither of two jobs is newer if they were sent to two partitions in one millisecond.
func TestRepeatedResultReplacesNoOther(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		api, worker := c.start(), c.start().work(echo)
		repeat := landBehindANewerResult(c, api, worker, mqtest.Fault{Hold: true})

		third := &mq.Message{ID: "A/17", Partition: 1, Timestamp: newerTime, Value: []byte("third")}
		require.NoError(t, api.Handler(echo)(t.Context(), third))
		repeat.Remove()
		testwait.Sleep(5 * time.Second)

		require.Equal(t, done("third"), api.get("A/17"))
		records := c.Records("results.exports")
		require.Contains(t, string(records[len(records)-1].Value), "third", "compaction keeps the last record")
	})
}

// The third job is older than the repeated one, whose result was deleted.
func TestRepeatedResultSparesOneThatFollowsAnErasure(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		api, worker := c.start(), c.start().work(echo)
		repeat := landBehindANewerResult(c, api, worker, mqtest.Fault{Hold: true})
		require.Equal(t, 1, must(api.DeleteKey(t.Context(), "A")))

		third := &mq.Message{ID: "A/17", Key: []byte("B"), Partition: 1, Timestamp: newerTime.Add(-time.Hour), Value: []byte("third")}
		require.NoError(t, api.Handler(echo)(t.Context(), third))
		repeat.Remove()
		testwait.Sleep(5 * time.Second)

		require.Equal(t, done("third"), api.get("A/17"))
	})
}

// newerTime is after the time of any job that a test sends.
var newerTime = time.Date(2001, 1, 1, 0, 0, 0, 0, time.UTC)

// landBehindANewerResult sends a job whose result a newer job's overtakes. The fault hits the worker's next write.
func landBehindANewerResult(c *cluster, api, worker *process, fault mqtest.Fault) *mqtest.Injected {
	held := c.Inject(kmsg.Produce, mqtest.Fault{ClientID: worker.host, Topic: "results.exports", Hold: true})
	api.send(keyed("A", "17"))
	held.Wait(1)

	newer := keyed("A", "17")
	newer.Timestamp = newerTime
	require.NoError(c.t, api.Handler(echo)(c.t.Context(), newer))

	fault.ClientID, fault.Topic = worker.host, "results.exports"
	next := c.Inject(kmsg.Produce, fault)
	held.Remove()
	next.Wait(1)
	return next
}

// A context keeps its first cause, so it does not show a cancellation that comes later.
func TestJobWhoseContextHasEndedLeavesNoResultAfterAnErasure(t *testing.T) {
	for name, c := range map[string]struct{ stops, isOnItsWay, hasSuccessor bool }{
		"a stop":                                {stops: true},
		"a stop, with the result on its way":    {stops: true, isOnItsWay: true},
		"a timeout, with the result on its way": {isOnItsWay: true},
		"a timeout, and a new job with the ID":  {hasSuccessor: true},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(t *testing.T, cluster *cluster) {
				api, worker := cluster.start(), cluster.start()
				cfg := mq.JobQueue("exports")
				cfg.HandlerTimeout = 10 * time.Second
				cfg.RetryBackoff = 10 * time.Minute
				receiving, stop := context.WithCancel(t.Context())
				defer stop()
				finish := make(chan struct{})
				go must(worker.client.NewQueue(cfg)).Receive(receiving, worker.Handler(func(context.Context, *job) (string, error) {
					<-finish
					return "pdf", nil
				}))
				api.send(keyed("A", "late"))
				testwait.Sleep(5 * time.Second)
				if c.stops {
					stop()
				}
				testwait.Sleep(6 * time.Second)
				if c.hasSuccessor {
					testwait.Sleep(time.Minute) // the receiver abandons the handler
				}

				release := func() {}
				if c.isOnItsWay {
					release = cluster.Inject(kmsg.Produce, mqtest.Fault{ClientID: worker.host, Topic: "results.exports", Hold: true}).Remove
					finish <- struct{}{}
					testwait.Sleep(time.Second)
				}
				require.Equal(t, 1, must(api.queue.CancelKey(t.Context(), "A")))
				require.Zero(t, must(api.DeleteKey(t.Context(), "A")))
				if c.hasSuccessor {
					api.send(&mq.Message{ID: "A/late", Delay: keep})
				}
				close(finish)
				release()
				testwait.Sleep(5 * time.Second)
				require.Empty(t, api.findKey("A"))
			})
		})
	}
}

func TestTopicGetsABoundOnCompaction(t *testing.T) {
	const setting, day = "max.compaction.lag.ms", "86400000"
	for name, c := range map[string]struct {
		existing map[string]string
		want     string
	}{
		"new":                  {nil, day},
		"existing":             {map[string]string{"cleanup.policy": "compact"}, day},
		"with its own setting": {map[string]string{"cleanup.policy": "compact", setting: "999999999"}, "999999999"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}).Connect()
				if c.existing != nil {
					require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "results.exports", Configs: c.existing}))
				}
				openProcess(t, client)
				entries := must(client.DescribeTopicConfigs(t.Context(), "results.exports"))
				i := slices.IndexFunc(entries, func(e mq.ConfigEntry) bool { return e.Name == setting })
				require.Equal(t, c.want, entries[i].Value)
			})
		})
	}
}
