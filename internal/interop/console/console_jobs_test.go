package console

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

func TestConsoleShowsFailingJobs(t *testing.T) {
	s := newConsoleStage(t, startChromium(t), 1)
	s.run(t, "retries", s.url, func(t *testing.T) {
		q, err := s.client.NewQueue(mq.QueueConfig{Name: "mail", Topic: "mail", Concurrency: 2, RetryBackoff: time.Hour})
		require.NoError(t, err)
		defer q.Close()
		require.NoError(t, q.Declare(t.Context()))
		for _, value := range []string{"reject", "fail", "fail", "fail", "hang"} {
			require.NoError(t, q.Send(t.Context(), &mq.Message{Value: []byte(value)}))
		}
		s.press("6")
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

		const retries = "[aria-label='Waiting for a retry']"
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
