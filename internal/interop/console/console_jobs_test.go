package console

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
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
