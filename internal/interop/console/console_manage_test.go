package console

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// submit fills the fields of a form, and presses one of its buttons.
func (s *consoleStage) submit(label, button string, fields map[string]string) {
	s.t.Helper()
	form := "form[aria-label='" + label + "']"
	for name, value := range fields {
		s.until(`all(%s).some(e => (e.value = %s) === e.value)`, form+" [name="+name+"]", value) // a list may not have the value yet
	}
	s.use(form+" button", button)
}

func (s *consoleStage) testFirstTopic(t *testing.T) {
	address := s.kafka.Seeds[0]
	s.sees("[aria-label='No topics yet']", "connect to "+address, "vivarium topics -server "+address+" --create")
	s.use("summary", "Create a topic")
	s.submit("Create a topic", "Create", map[string]string{"topic": markup})
	s.sees("form .bad", "topic")
	s.sound()
	s.submit("Create a topic", "Create", map[string]string{"topic": "first", "partitions": "2", "settings": "retention.ms = 123456789"})
	s.until(`all('[aria-label="No topics yet"]').length === 0`)
	s.use("form .good a", "first")
	s.use("summary", "Settings")
	s.sees(".facts dd", "123456789", "set")
	s.submit("Change a setting", "Set", map[string]string{"setting": "retention.bytes", "content": "987654321"})
	s.sees(".facts dd", "987654321", "set")
	s.submit("Change a setting", "Back to the default", map[string]string{"setting": "retention.ms"})
	s.until(`all('.facts dd', '123456789').length === 0`)
	s.sound()

	s.produce(&mq.Record{Topic: "first", Key: []byte("k")}, &mq.Record{Topic: "first", Key: []byte("k")})
	require.NoError(t, s.client.CommitOffsets(t.Context(), markup, map[mq.TopicPartition]mq.CommittedOffset{{Topic: "first"}: {}}))
	s.visit("group", markup)
	s.use("summary", "Reset offsets")
	for _, step := range []struct{ to, lag string }{{"earliest", "2"}, {"latest", "0"}} {
		s.questions = nil
		s.submit("Reset offsets", "Reset", map[string]string{"to": step.to})
		require.Regexp(t, `Partition \d: from offset \S+ to \d, with `+step.lag+` records left`, s.asked())
		s.sees("form .good", "2 partitions")
		s.sees(".tile", "Lag", step.lag)
	}
	s.sound()
}

func (s *consoleStage) testManagingAQueue(t *testing.T) {
	name := "m" + markup
	s.press("2")
	s.use("summary", "Declare a queue")
	s.submit("Declare a queue", "Declare", map[string]string{"queue": name, "topic": "work", "letters": "work.dead", "priorities": "2"})
	s.sees("form .good", name)
	q, err := s.client.NewQueue(mq.QueueConfig{Name: name, Topic: "work", Priorities: 2})
	require.NoError(t, err)
	defer q.Close()
	message := &mq.Message{Key: []byte(markup), Value: []byte(markup)}
	require.NoError(t, q.Send(t.Context(), message, message, message))
	for m, err := range q.Messages(t.Context()) {
		require.NoError(t, err)
		require.NoError(t, m.Settle(t.Context(), mq.Reject(errors.New("because "+markup))))
		if m.Offset == 2 {
			break
		}
	}
	message.Delay, message.Priority = time.Hour, 1
	require.NoError(t, q.Send(t.Context(), message, message))
	s.until(`all('tbody').length === 1 && /\t2\t3\t/.test(all('tbody')[0].innerText)`)
	s.sound()

	s.use("td a", name)
	s.sees("[aria-label='Dead letters'] tr", "0-2", "because "+markup)
	s.sees("[aria-label='Delayed messages'] tbody", markup)
	s.sound()
	choose := func(card, button, outcome string, left int) {
		t.Helper()
		section := "[aria-label='" + card + "']"
		s.focus(section+" input", "")
		s.press(" ")
		s.eval(`new Promise(requestAnimationFrame)`)
		s.use(section+" button", button)
		s.sees(section+" .good", outcome)
		s.until(`all(%s).length === %s`, section+" tbody", left)
	}
	choose("Delayed messages", "Cancel chosen", "Cancelled 1 message", 1)
	choose("Dead letters", "Drop chosen", "Dropped 1 dead letter", 2)
	choose("Dead letters", "Redrive chosen", "Sent 1 message", 1)
	s.use("button", "Pause")
	s.sees(".heading", "paused")
	s.use("button", "Resume")
	s.sees(".good", "Resumed")
	s.use("button", "Purge")
	s.sees(".good", "Purged 2 messages")
	s.sound()
	s.use("button", "Delete")
	s.sees("main", "Deleted.", "There is no such queue")
}
