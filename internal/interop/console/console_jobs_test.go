package console

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
	"github.com/vivarium-go/vivarium/mq/table"
)

func TestConsoleShowsFailingJobs(t *testing.T) {
	s := newConsoleStage(t, startChromium(t), 1)
	s.run(t, "retries", s.url, func(t *testing.T) {
		q, err := s.client.NewQueue(queueseam.Bare(mq.QueueConfig{Name: "mail", Topic: "mail", Concurrency: 2, RetryBackoff: time.Hour}))
		require.NoError(t, err)
		defer q.Close()
		require.NoError(t, q.Declare(t.Context()))
		for _, value := range []string{"reject", "fail", "fail", "fail", "hang"} {
			require.NoError(t, q.Send(t.Context(), &mq.Message{Value: []byte(value)}))
		}
		s.press("2")
		s.sees("td .bad", "no receiver")

		go q.Receive(t.Context(), func(ctx context.Context, m *mq.Message) error {
			switch {
			case string(m.Value) == "reject":
				return mq.Reject(nil)
			case string(m.Value) == "hang":
				<-ctx.Done()
			case m.Deliveries == 1:
				return errors.New("because " + markup)
			}
			return nil
		})
		s.sees("td .bad", "1 dropped")
		s.sound()

		const retries = "[aria-label='Retrying']"
		s.use("td a", "mail")
		s.sees(retries+" tr", "mail:0-3", "in 59 min", "because "+markup)
		s.sees("[aria-label='Running'] tr", "hang")
		s.sees("[aria-label='Depth']", "Retrying 3")
		s.sound()

		s.focus(retries+" input", "")
		s.press(" ")
		s.eval(`new Promise(requestAnimationFrame)`)
		s.use("button", "Retry chosen now")
		s.sees(retries+" .good", "Made 1 message ready")
		s.use("button", "Retry all now")
		s.sees(retries, "Made 2 messages ready", "No message waits")
		s.until(`/,\d\d?\./.test(all("[aria-label='Per second'] path.good")[0].getAttribute('d'))`) // above the base line
	})
}

func TestConsoleFindsAndCancelsJobs(t *testing.T) {
	s := newConsoleStage(t, startChromium(t), 1)
	s.run(t, "find", s.url, func(t *testing.T) {
		cfg := mq.JobQueue("mail")
		cfg.OrderByKey = true
		q, err := s.client.NewQueue(cfg)
		require.NoError(t, err)
		defer q.Close()
		require.NoError(t, q.Declare(t.Context()))
		require.NoError(t, q.Send(t.Context(),
			&mq.Message{ID: markup, Subject: "reject"},
			&mq.Message{ID: markup, Subject: "fail", Key: []byte("k")},
			&mq.Message{Subject: "fail"},
			&mq.Message{ID: markup, Key: []byte("k")},
			&mq.Message{ID: markup, Value: []byte("hang")},
			&mq.Message{ID: markup, Delay: time.Hour}))
		causes := make(chan error, 4)
		go q.Receive(t.Context(), func(ctx context.Context, m *mq.Message) error {
			switch m.Subject {
			case "reject":
				return mq.Reject(nil)
			case "fail":
				return mq.RetryAfter(time.Hour, errors.New("because "+markup))
			}
			<-ctx.Done()
			causes <- context.Cause(ctx)
			return nil
		})

		const card, retries = "[aria-label='Find a message']", "[aria-label='Retrying']"
		s.visit("queue", "mail")
		s.sees("[aria-label='Running'] tr", "hang")
		s.sees("[aria-label='Dead letters'] tr", "rejected")
		s.sees(retries+" tr", "mail:0-2")
		require.NoError(t, q.Pause(t.Context()))
		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: markup}))

		s.submit("Find by ID", "Find", map[string]string{"message": "unknown"})
		s.sees(card, "was never sent")
		s.submit("Find by ID", "Find", map[string]string{"message": markup})
		s.sees(card, "with the ID "+markup, "delayed", "ready", "blocked", "running", "dead")
		s.sees(card+" tr", "retrying", "next attempt", "because "+markup)
		s.sound()

		s.eval(`window.confirm = () => true`)
		s.use("button", "Cancel by ID")
		s.sees(card+" .good", "Cancelled 5 messages")
		s.sees("[aria-label='Running']", "No receiver holds")
		require.ErrorIs(t, <-causes, mq.ErrCancelled)

		s.focus(retries+" input", "")
		s.press(" ")
		s.eval(`new Promise(requestAnimationFrame)`)
		s.use(retries+" button", "Cancel these")
		s.sees(retries, "Cancelled 1 message", "No message waits")
		s.sound()
	})
}

func TestConsoleFindsAndCancelsByKey(t *testing.T) {
	s := newConsoleStage(t, startChromium(t), 1)
	s.run(t, "key", s.url, func(t *testing.T) {
		q, err := s.client.NewQueue(mq.JobQueue("mail"))
		require.NoError(t, err)
		defer q.Close()
		job := &mq.Message{Key: []byte(markup)}
		require.NoError(t, q.Send(t.Context(), job))
		for m, err := range q.Messages(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, m.Settle(t.Context(), mq.Reject(nil)))
			break
		}
		require.NoError(t, q.Send(t.Context(), job, &mq.Message{Key: job.Key, Delay: time.Hour}, &mq.Message{Key: []byte("other")}))

		const card = "[aria-label='Find a message']"
		s.resize(360)
		s.visit("queue", "mail")
		s.sees("[aria-label='Dead letters'] tr", "rejected")
		s.submit("Find by key", "Find", map[string]string{"message": markup})
		s.sees(card, "with the key "+markup+": 1 dead, 1 delayed, 1 ready")
		s.sound()

		require.NoError(t, q.Send(t.Context(), job))
		s.eval(`window.confirm = question => Boolean(window.asked = question)`)
		s.use(card+" button", "Cancel by key")
		s.sees(card, "Cancelled 4 messages", "None.")
		asked := s.eval(`window.asked`)
		require.Contains(t, asked, strconv.Quote(markup))
		require.Contains(t, asked, "1 dead, 1 delayed, 2 ready")
		info, err := q.Info(t.Context())
		require.NoError(t, err)
		require.Equal(t, []int64{1, 0}, []int64{info.Unfinished(), info.Dead})
	})
}

func TestConsoleListsAndCancelsWaitingJobs(t *testing.T) {
	s := newConsoleStage(t, startChromium(t), 1)
	cfg := mq.JobQueue("mail")
	cfg.OrderByKey = true
	q, err := s.client.NewQueue(cfg)
	require.NoError(t, err)
	defer q.Close()
	job := &mq.Message{ID: markup, Key: []byte("acme"), Value: []byte(markup)}
	require.NoError(t, q.Send(t.Context(), slices.Repeat([]*mq.Message{job}, 309)...))
	for m, err := range q.Messages(t.Context()) {
		require.NoError(t, err)
		require.NoError(t, m.Settle(t.Context(), mq.RetryAfter(time.Hour, errors.New("because "+markup))))
		break
	}

	const waiting = "[aria-label='Waiting']"
	s.run(t, "cancel", s.url, func(t *testing.T) {
		s.visit("queue", "mail")
		s.sees(waiting, "200 of 308")
		s.use("button", "Retry all now")
		s.sees(waiting+" tr", "mail:0-0", "ready", "because "+markup)
		s.sees(waiting+" tr", "mail:0-1", "blocked", markup)
		require.Equal(t, true, s.eval(`all(%s).every((e, i) => e.innerText.trim() === 'mail:0-' + i)`, waiting+" label"), "the order")
		require.NotContains(t, s.eval(`document.body.innerText`), "Locked")
		s.sound()

		for tile, list := range map[string]string{
			"Ready": "Waiting", "Blocked": "Waiting", "Running": "Running", "Retrying": "Retrying", "Delayed": "Delayed messages", "Dead": "Dead letters",
		} {
			s.use(".tile button", tile)
			s.until(`document.activeElement.ariaLabel === %s`, list)
		}

		for _, row := range []string{"1", "3"} {
			s.focus(waiting+" tbody:nth-of-type("+row+") input", "")
			s.press(" ")
		}
		s.eval(`new Promise(requestAnimationFrame)`)
		s.use(waiting+" button", "Cancel these")
		s.sees(waiting, "Cancelled 2 messages", "200 of 307")
		s.sees(waiting+" tbody:nth-of-type(1)", "mail:0-1", "ready")
		s.sees(waiting+" tbody:nth-of-type(2)", "mail:0-3", "blocked")
	})

	_, readOnly := serveConsole(t, console.Config{Kafka: s.kafka})
	s.run(t, "read-only", readOnly, func(t *testing.T) {
		s.visit("queue", "mail")
		s.sees(waiting+" tr", "mail:0-3", "blocked")
		require.Empty(t, s.eval(`all(%s).length`, waiting+" :is(input, header button)"))
	})
}

func TestConsoleListsIDsAndSubjects(t *testing.T) {
	s := newConsoleStage(t, startChromium(t), 1)
	s.run(t, "lists", s.url, func(t *testing.T) {
		cfg := mq.JobQueue("customer-notifications")
		cfg.Concurrency = 4
		q, err := s.client.NewQueue(cfg)
		require.NoError(t, err)
		defer q.Close()
		long := strings.Repeat("W", 200)
		for _, outcome := range []string{"reject", "fail", "hang", "wait"} {
			for _, m := range []*mq.Message{
				{ID: outcome + markup, Subject: "mail" + markup, Key: []byte("acme")},
				{ID: outcome + long, Subject: long, Key: []byte(long)},
			} {
				m.Value = []byte(long + long)
				if outcome == "wait" {
					m.Delay = time.Hour
				}
				require.NoError(t, q.Send(t.Context(), m))
			}
		}
		go q.Receive(t.Context(), func(ctx context.Context, m *mq.Message) error {
			switch {
			case strings.HasPrefix(m.ID, "reject"):
				return mq.Reject(errors.New(long))
			case strings.HasPrefix(m.ID, "fail"):
				return mq.RetryAfter(time.Hour, errors.New(long))
			}
			<-ctx.Done()
			return nil
		})

		s.visit("queue", cfg.Name)
		for list, outcome := range map[string]string{"Dead letters": "reject", "Retrying": "fail", "Running": "hang", "Delayed messages": "wait"} {
			s.sees("[aria-label='"+list+"'] tr", outcome+markup, "mail"+markup, "acme")
			s.sees("[aria-label='"+list+"'] tr", outcome+long)
		}
		s.submit("Find by ID", "Find", map[string]string{"message": "fail" + markup})
		s.sees("[aria-label='Find a message'] tr", "mail"+markup, "acme")

		require.Empty(t, s.eval(`all('.scroll').filter(e => e.scrollWidth > e.clientWidth).map(e => e.closest('.card').ariaLabel)`), "too wide")
		const linesOfKeys = `all('td span', 'acme').map(e => { const r = new Range(); r.selectNodeContents(e); return r.getClientRects().length }).join('')`
		require.Equal(t, "11111", s.eval(linesOfKeys))
		s.sound()
	})
}

func TestConsoleActsOnDeadLetters(t *testing.T) {
	s := newConsoleStage(t, startChromium(t), 1)
	const found, letters = "[aria-label='Find a message']", "[aria-label='Dead letters']"
	s.run(t, "one of many", s.url, func(t *testing.T) {
		const jobs = 260
		q, err := s.client.NewQueue(mq.JobQueue("mail"))
		require.NoError(t, err)
		defer q.Close()
		for i := 1; i <= jobs; i++ {
			require.NoError(t, q.Send(t.Context(), &mq.Message{ID: fmt.Sprint("job-", i)}))
		}
		for m, err := range q.Messages(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, m.Settle(t.Context(), mq.Reject(errors.New("\x1b[31mrefused\x1b[0m"))))
			if m.Offset == jobs-1 {
				break
			}
		}

		s.resize(360)
		s.visit("queue", "mail")
		s.sees(letters+" tbody:first-of-type", "job-260", "refused")
		s.submit("Find by ID", "Find", map[string]string{"message": "job-5 "})
		s.use(found+" button", "Drop")
		s.sees(found, "Dropped 1 dead letter", "None.")
		s.submit("Find by ID", "Find", map[string]string{"message": "job-255"})
		s.use(found+" button", "Redrive")
		s.sees(found, "Sent 1 message back", "ready")
		s.sound()

		_, err = q.Cancel(t.Context(), "job-255")
		require.NoError(t, err)
		s.sees(found, "None.")
	})

	s.run(t, "of a table", s.url, func(t *testing.T) {
		s.create("in")
		s.produce(&mq.Record{Topic: "in", Key: []byte("k")})
		orders, err := table.Open(t.Context(), s.client, table.Config[int]{Topic: "orders"})
		require.NoError(t, err)
		defer orders.Close()
		var failed atomic.Bool
		cfg := table.ProcessConfig{Input: "in", DeadLetters: "dead"}
		go orders.Process(t.Context(), cfg, func(*mq.Transaction, *mq.Record, *int) error {
			if !failed.Swap(true) {
				return mq.Reject(errors.New("broken"))
			}
			return nil
		})

		s.visit("queue", "orders.process")
		s.sees(letters+" tr", "broken")
		require.Empty(t, s.eval(`all('main button').map(e => e.innerText).filter(text => /Pause|Purge|Delete|Retry/.test(text))`))
		s.use("button", "Redrive all")
		s.sees(letters, "Sent 1 message back", "no dead letters")
		s.sound()
	})
}

func TestConsoleSaysWhyAKeyWaits(t *testing.T) {
	s := newConsoleStage(t, startChromium(t), 1)
	s.run(t, "narrow", s.url, func(t *testing.T) {
		q, err := s.client.NewQueue(mq.QueueConfig{Name: "sync", Concurrency: 4, KeyConcurrency: 2})
		require.NoError(t, err)
		defer q.Close()
		require.NoError(t, q.Declare(t.Context()))
		for _, id := range []string{"fails", "second", "third", "fourth"} {
			require.NoError(t, q.Send(t.Context(), &mq.Message{ID: id, Key: []byte("acme")}))
		}
		go q.Receive(t.Context(), func(ctx context.Context, m *mq.Message) error {
			if m.ID == "fails" {
				return mq.RetryAfter(time.Hour, errors.New("busy"))
			}
			<-ctx.Done()
			return nil
		})

		s.resize(360)
		s.press("2")
		s.sees("td .bad", "retries")
		s.use("td a", "sync")
		s.sees("[aria-label='Waiting'] tr", "fourth", "blocked", "its key has reached KeyConcurrency")
		s.sees("[aria-label='Retrying'] tr", "fails", "busy")
		require.Empty(t, s.eval(`all('.scroll').filter(e => e.scrollWidth > e.clientWidth).map(e => e.closest('.card').ariaLabel)`), "too wide")
		s.sound()
	})
}
