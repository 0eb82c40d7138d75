package console

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// jobs returns messages whose IDs count from 0.
func jobs(n int) (all []*mq.Message) {
	for i := range n {
		all = append(all, &mq.Message{ID: strconv.Itoa(i), Value: make([]byte, 100)})
	}
	return all
}

// settle takes n messages, and gives each the verdict for its ID.
func settle(t testing.TB, q *mq.Queue, n int, verdict func(id int) error) {
	for m, err := range q.Messages(t.Context()) {
		require.NoError(t, err)
		require.NoError(t, m.Settle(t.Context(), verdict(must(strconv.Atoi(m.ID)))))
		n--
		if n == 0 {
			return
		}
	}
}

func reject(int) error { return mq.Reject(errors.New("broken")) }

func (l messageList) ids() (ids []int) {
	for _, m := range l.Messages {
		ids = append(ids, must(strconv.Atoi(m.ID.Text)))
	}
	return ids
}

// countdown returns listedMax numbers, from one downwards.
func countdown(from int) (numbers []int) {
	for i := range listedMax {
		numbers = append(numbers, from-i)
	}
	return numbers
}

func TestTheNewestDeadLettersAreListed(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(mq.QueueConfig{Name: "q", DeadLetters: "dead"}))
		require.NoError(b, q.Send(b.Context(), jobs(260)...))
		settle(b, q, 260, reject)
		v := b.watch("queue&name=q")
		require.Equal(b, countdown(259), decoded[queuePage](v.until("detail", `'dead':260.*'broken'`)).Dead.ids())

		// Another queue's letters and dropped ones lie between the end of the topic and the listed ones.
		other := must(b.client.NewQueue(mq.QueueConfig{Name: "other", DeadLetters: "dead"}))
		require.NoError(b, other.Send(b.Context(), jobs(500)...))
		settle(b, other, 500, reject)
		b.watch("queue&name=other").until("detail", `'dead':500`)
		found := decoded[findResult](b.call("find?queue=q&id=259", "", http.StatusOK))
		require.JSONEq(b, `{"count":1}`, b.call("queue", fmt.Sprintf(`{"queue":"q","action":"drop","refs":[%q]}`, found.Messages[0].Ref), http.StatusOK))
		require.Equal(b, countdown(258), decoded[queuePage](v.until("detail", `'dead':259.*'dead':{'messages':\[{'ref':'0-258'`)).Dead.ids())
	})
}

func TestTheMessagesThatAreDueNextAreListed(t *testing.T) {
	for _, valueBytes := range []int{1, 10_000} { // the larger ones take several responses
		onCluster(t, 1, func(b *bench) {
			const n = 700
			wait := func(id int) time.Duration { return time.Hour + time.Duration(n-id)*time.Minute }
			q := must(b.client.NewQueue(mq.JobQueue("q")))
			for i, m := range jobs(n) {
				m.Value = make([]byte, valueBytes)
				require.NoError(b, q.Send(b.Context(), m, &mq.Message{ID: m.ID, Value: m.Value, Delay: wait(i)}))
			}
			settle(b, q, n, func(id int) error { return mq.RetryAfter(wait(id), errors.New("busy")) })

			page := decoded[queuePage](b.watch("queue&name=q").until("detail", `'retrying':700,'delayed':700`))
			require.Equal(b, countdown(n-1), page.Delayed.ids())
			require.Equal(b, countdown(n-1), page.Retrying.ids())
		})
	}
}

func TestSchedulesAndDelayedMessagesHaveTheirOwnLists(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(mq.JobQueue("q")))
		delayed := jobs(2000) // more than a list in each partition
		for _, m := range delayed {
			m.Delay = time.Hour
		}
		require.NoError(b, q.Send(b.Context(), delayed...))
		require.NoError(b, q.Send(b.Context(), &mq.Message{ID: "report", Repeat: &mq.Schedule{Cron: "0 9 1 6 *"}}))

		page := decoded[queuePage](b.watch("queue&name=q").until("detail", `'delayed':2000,'schedules':1`))
		require.Len(b, page.Delayed.ids(), listedMax)
		require.Len(b, page.Schedules.Messages, 1)
		require.Equal(b, "0 9 1 6 * in UTC", page.Schedules.Messages[0].Repeat)
	})
}

// The page knows a ticked schedule by these fields.
func TestAScheduleKeepsItsRefWhenItFires(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(mq.JobQueue("q")))
		require.NoError(b, q.Send(b.Context(), &mq.Message{ID: "a", Repeat: &mq.Schedule{Every: time.Minute}}))
		find := func() listedRow {
			return decoded[findResult](b.call("find?queue=q&id=a&state=schedule", "", http.StatusOK)).Messages[0]
		}
		before := find()
		testwait.Sleep(90 * time.Second)
		after := find()
		require.Greater(b, after.Time, before.Time)
		require.Equal(b, []any{before.Ref, before.Repeat, before.ID}, []any{after.Ref, after.Repeat, after.ID})
	})
}

func TestFindPagesAndTakesHex(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(mq.JobQueue("q")))
		all := jobs(listedMax + 1)
		for _, m := range all {
			m.Key = []byte{0xff, ' '}
		}
		require.NoError(b, q.Send(b.Context(), all...))

		const search = "find?queue=q&hex=true&key=hex+ff20"
		first := decoded[findResult](b.call(search, "", http.StatusOK))
		after := url.QueryEscape(first.Next)
		second := decoded[findResult](b.call(search+"&after="+after, "", http.StatusOK))
		require.Equal(b, listedMax, second.Earlier)
		require.Equal(b, []int{listedMax}, second.ids())
		require.Empty(b, decoded[findResult](b.call(search+"&state=dead", "", http.StatusOK)).Messages)

		require.Contains(b, b.call(search+"f", "", http.StatusBadRequest), "not pairs of hex digits")
		require.JSONEq(b, `{"count":201}`, b.call("queue", `{"queue":"q","action":"cancelKey","key":"ff20","hex":true}`, http.StatusOK))
	})
}

func TestFindPagesNeitherSkipNorRepeatWhenStatesChange(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		const n = listedMax + 50
		q := must(b.client.NewQueue(mq.JobQueue("q")))
		all := jobs(n)
		for _, m := range all {
			m.Key = []byte("acme")
		}
		require.NoError(b, q.Send(b.Context(), all...))

		const search = "find?queue=q&key=acme"
		first := decoded[findResult](b.call(search, "", http.StatusOK))
		settle(b, q, n, func(id int) error {
			if id%2 == 1 {
				return reject(id)
			}
			return mq.RetryAfter(time.Duration(n-id)*time.Hour, errors.New("busy"))
		})
		b.watch("queue&name=q").until("detail", `'dead':125`)
		second := decoded[findResult](b.call(search+"&after="+url.QueryEscape(first.Next), "", http.StatusOK))
		found := slices.Concat(first.ids(), second.ids())
		require.Len(b, found, n)
		for i, id := range found {
			require.Equal(b, i, id)
		}
	})
}

func TestARefOfADeletedTopicNamesNothing(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		deadLetter := func() findResult {
			q := must(b.client.NewQueue(mq.JobQueue("q")))
			defer q.Close()
			require.NoError(b, q.Send(b.Context(), &mq.Message{ID: "0", Key: []byte("k")}))
			settle(b, q, 1, reject)
			b.watch("queue&name=q").until("detail", `'dead':1`)
			return decoded[findResult](b.call("find?queue=q&id=0", "", http.StatusOK))
		}
		drop := func(found findResult, status int) string {
			return b.call("queue", fmt.Sprintf(`{"queue":"q","action":"drop","refs":[%q],"topicIDs":%q}`, found.Messages[0].Ref, found.TopicIDs), status)
		}

		old := deadLetter()
		b.call("queue", `{"queue":"q","action":"delete"}`, http.StatusOK)
		current := deadLetter()
		require.Equal(b, old.Messages[0].Ref, current.Messages[0].Ref)
		require.Contains(b, drop(old, http.StatusConflict), "created anew")
		require.JSONEq(b, `{"count":1}`, drop(current, http.StatusOK))
	})
}

func TestAnEmptyHalfOfTheDelayedListCountsAsRead(t *testing.T) {
	delayed, schedules := collectDelayed(func(yield func(*mq.ListedMessage, error) bool) {
		yield(&mq.ListedMessage{State: mq.StateDelayed}, nil)
	})
	require.Len(t, delayed.Messages, 1)
	require.Equal(t, messageList{Read: true}, schedules)
}

func TestDurationsLoseLittleByRounding(t *testing.T) {
	for want, d := range map[string]time.Duration{
		"119 s": 119 * time.Second, "2 min 59 s": 179 * time.Second, "119 min": 119 * time.Minute, "2 h": 2 * time.Hour,
		"2 h 59 min": 179 * time.Minute, "2 days 23 h": 71 * time.Hour,
	} {
		require.Equal(t, want, formatDuration(d))
	}
}

func TestListsArriveFromSlowBrokers(t *testing.T) {
	onCluster(t, 3, func(b *bench) {
		q := must(b.client.NewQueue(mq.JobQueue("q")))
		require.NoError(b, q.Send(b.Context(), jobs(3)...))
		settle(b, q, 3, reject)
		for _, id := range b.cluster.IDs() {
			b.call("fault", fmt.Sprintf(`{"kind":"broker","id":%d,"action":"slow"}`, id), http.StatusOK)
		}
		page := decoded[queuePage](b.watch("queue&name=q").until("detail", `'dead':3.*'broken'`))
		require.Empty(b, page.Dead.Problem)
		require.Equal(b, []int{2, 1, 0}, page.Dead.ids())
	})
}

func TestFindIgnoresPastedBlanks(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(mq.JobQueue("q")))
		require.NoError(b, q.Send(b.Context(), &mq.Message{ID: "a"}, &mq.Message{ID: "b"}, &mq.Message{ID: "b "}))
		for typed, want := range map[string]string{" a\t": "a", "b": "b", "b ": "b "} {
			found := decoded[findResult](b.call("find?queue=q&id="+url.QueryEscape(typed), "", http.StatusOK))
			require.Equal(b, want, found.ID)
			require.Len(b, found.Messages, 1)
			require.Equal(b, want, found.Messages[0].ID.Text)
		}
	})
}

func TestErrorsAreShownAsText(t *testing.T) {
	for text, want := range map[string]string{
		"\x1b[1;31mrefused\x1b[0m\nby ü": "refused\nby ü",
		"got \x00\xff":                   "got \uFFFD\uFFFD",
	} {
		list := collect(func(yield func(*mq.ListedMessage, error) bool) { yield(&mq.ListedMessage{Reason: text}, nil) }, nil)
		require.Equal(t, want, list.Messages[0].Reason.Text)
	}
}

func TestFailingJobsMarkTheirQueue(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(mq.JobQueue("q")))
		require.NoError(b, q.Send(b.Context(), jobs(1)...))
		go q.Receive(b.Context(), func(_ context.Context, m *mq.Message) error {
			if m.Deliveries < 6 {
				return errors.New("busy")
			}
			return nil
		})
		v := b.watch("queues")
		v.until("detail", `'alerts':\['retries'\]`)
		require.NotContains(b, v.until("detail", `'handled':1`), "alerts")
	})
}

func TestJobsSayWhyTheirKeyWaits(t *testing.T) {
	for want, cfg := range map[string]mq.QueueConfig{
		`'waits for its key.s turn'[^\]]*'state':'ready'`:        {TurnsByKey: true, InFlightMax: 1},
		`has reached KeyConcurrency'[^\]]*'state':'blocked'`:     {KeyConcurrency: 1, Concurrency: 4},
		`'waits for its key.s KeyInterval'[^\]]*'state':'ready'`: {KeyInterval: time.Hour, Concurrency: 4},
	} {
		onCluster(t, 1, func(b *bench) {
			cfg.Name = "q"
			q := must(b.client.NewQueue(cfg))
			require.NoError(b, q.Declare(b.Context()))
			require.NoError(b, q.Send(b.Context(), slices.Repeat([]*mq.Message{{Key: []byte("acme")}}, 3)...))
			go q.Receive(b.Context(), func(ctx context.Context, _ *mq.Message) error {
				if cfg.KeyInterval == 0 {
					<-ctx.Done()
				}
				return nil
			})
			b.watch("queue&name=q").until("detail", want)
			if cfg.KeyInterval > 0 {
				b.watch("groups").until("group/q", `'cause':'key limit'`)
			}
		})
	}
}

func TestWaitingJobsShowTheirCause(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(mq.QueueConfig{Name: "q", KeyConcurrency: 1}))
		require.NoError(b, q.Declare(b.Context()))
		require.NoError(b, q.Send(b.Context(), &mq.Message{Key: []byte("acme"), TTL: 5 * time.Hour}))
		v := b.watch("queue&name=q")
		v.until("detail", `'the queue has no receiver; expires in 4 h 59 min'`)
		require.NoError(b, q.Pause(b.Context()))
		v.until("detail", `'the queue is paused; expires in 4 h 59 min'`)
	})

	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(mq.QueueConfig{Name: "q", OrderByKey: true}))
		require.NoError(b, q.Declare(b.Context()))
		require.NoError(b, q.Send(b.Context(), &mq.Message{Key: []byte("k")}, &mq.Message{Key: []byte("k")}, &mq.Message{Subject: "fails"}))
		go q.Receive(b.Context(), func(_ context.Context, m *mq.Message) error {
			if m.Subject == "fails" {
				return mq.RetryAfter(time.Hour, errors.New("charging: "+strings.Repeat("wrapped: ", 300)+"no such card"))
			}
			return mq.Postpone(time.Hour)
		})
		v := b.watch("queue&name=q")
		v.until("detail", `waits for an earlier message of its key.*'its handler has postponed it'`)
		b.watch("queue&name=q").until("detail", `'charging: wrapped: [^']*…[^']*no such card'`)
	})
}

// BenchmarkQueuePage is one refresh of the page of a long queue, the broker's work included.
func BenchmarkQueuePage(b *testing.B) {
	for _, state := range []string{"ready", "delayed", "retrying", "dead"} {
		b.Run(state, func(b *testing.B) {
			ctx := b.Context()
			cluster := must(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: slog.New(slog.DiscardHandler)}))
			defer cluster.Close()
			fillQueue(b, must(must(cluster.Connect(ctx)).NewQueue(mq.JobQueue("q"))), state)

			h := must(New(Config{Cluster: cluster}))
			defer h.Close()
			be := must(h.acquireBackend())
			defer h.releaseBackend(be)
			var running sync.WaitGroup
			defer running.Wait()
			page := oneQueue(ctx, &running)
			refresh := func() { encodeJSON(must(page(be, ctx, url.Values{"name": {"q"}}))) }
			for range 5 { // the brokers build their indexes
				refresh()
			}
			for b.Loop() {
				refresh()
			}
		})
	}
}

// fillQueue puts 100,000 jobs in a state, or 10,000 if that takes a delivery.
func fillQueue(t testing.TB, q *mq.Queue, state string) {
	scattered := func(id int) time.Duration { return time.Hour + time.Duration(id*7919%3600)*time.Second }
	all := jobs(100_000)
	if state == "retrying" || state == "dead" {
		all = all[:10_000]
	}
	if state == "delayed" {
		for id, m := range all {
			m.Delay = scattered(id)
		}
	}
	for some := range slices.Chunk(all, 1000) {
		require.NoError(t, q.Send(t.Context(), some...))
	}

	switch state {
	case "retrying":
		settle(t, q, len(all), func(id int) error { return mq.RetryAfter(scattered(id), errors.New("busy")) })
	case "dead":
		settle(t, q, len(all), reject)
	}
}

func TestRowsHaveOnlyTheTimeOfTheirState(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(mq.JobQueue("q")))
		require.NoError(b, q.Send(b.Context(), jobs(2)...))
		find := func(id string) listedRow {
			return decoded[findResult](b.call("find?queue=q&id="+id, "", http.StatusOK)).Messages[0]
		}
		require.Negative(b, find("1").Time, "the page would sort the waiting messages by their senders' clocks")

		testwait.Sleep(time.Hour)
		settle(b, q, 2, reject)
		b.watch("queue&name=q").until("detail", `'dead':2`)
		require.WithinDuration(b, time.Now(), time.UnixMilli(int64(find("1").Time)), time.Minute)
	})
}

// A range of dead letters can be of any length.
func TestALongListIsNotHeldInMemory(t *testing.T) {
	const n = 20 * listedMax
	list := collect(func(yield func(*mq.ListedMessage, error) bool) {
		for i, m := range jobs(n) {
			m.DeliverAt = time.UnixMilli(int64(n - i))
			yield(&mq.ListedMessage{Message: *m}, nil)
		}
	}, earliestFirst)
	require.Equal(t, countdown(n-1), list.ids())
	require.Less(t, cap(list.Messages), 4*listedMax)
}
