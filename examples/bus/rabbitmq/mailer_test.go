package rabbitmq

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// On a real port the client takes nothing but the URL, and may be in another process.
func TestMailIsSent(t *testing.T) {
	url := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}, mqtest.RealPorts()).AMQPURL()
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer conn.Close()
	mailer, err := Open(conn)
	require.NoError(t, err)
	require.NoError(t, mailer.Enqueue("Welcome!"))

	sent := make(chan string, 1)
	go mailer.Work(func(mail string) error { sent <- mail; return nil })
	require.Equal(t, "Welcome!", within(t, time.Minute, sent))
}

// In a bubble the minutes before the retry take no time. A queue is a topic too, which the test can write to.
func TestFailedMailIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		conn, err := amqp.DialConfig(c.AMQPURL(), amqp.Config{Dial: c.Dial})
		require.NoError(t, err)
		defer conn.Close()
		mailer, err := Open(conn)
		require.NoError(t, err)
		c.Produce("amqp.mails", "Welcome!")

		attempts := make(chan time.Time, 2)
		go mailer.Work(func(string) error { attempts <- time.Now(); return errors.New("the mail server is down") })
		first := within(t, time.Minute, attempts)
		require.GreaterOrEqual(t, within(t, 2*RetryAfter, attempts).Sub(first), RetryAfter)
	})
}

func within[T any](t *testing.T, limit time.Duration, values <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-values:
	case <-time.After(limit):
		t.Fatalf("nothing has come in %v", limit)
	}
	return value
}
