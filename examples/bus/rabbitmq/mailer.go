// Package rabbitmq is a service for RabbitMQ that knows nothing of vivarium. Its tests need no container.
package rabbitmq

import (
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// RetryAfter is how long a mail waits after a failure.
const RetryAfter = 10 * time.Minute

// Mailer has a queue of mails. A rejected mail waits in a second queue, until it expires there and returns.
type Mailer struct{ channel *amqp.Channel }

// Open declares the two queues.
func Open(conn *amqp.Connection) (*Mailer, error) {
	ch, err := conn.Channel()
	if err != nil {
		return nil, err
	}
	for name, arguments := range map[string]amqp.Table{
		"mails":       {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "mails.retry"},
		"mails.retry": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "mails", "x-message-ttl": RetryAfter.Milliseconds()},
	} {
		if _, err := ch.QueueDeclare(name, true, false, false, false, arguments); err != nil {
			return nil, err
		}
	}
	return &Mailer{ch}, ch.Confirm(false)
}

// Enqueue returns when the broker has confirmed the mail.
func (m *Mailer) Enqueue(mail string) error {
	confirm, err := m.channel.PublishWithDeferredConfirm("", "mails", false, false, amqp.Publishing{DeliveryMode: amqp.Persistent, Body: []byte(mail)})
	if err != nil {
		return err
	}
	if !confirm.Wait() {
		return errors.New("the broker has not confirmed the mail")
	}
	return nil
}

// Work calls send for each mail, until the connection ends.
func (m *Mailer) Work(send func(mail string) error) error {
	deliveries, err := m.channel.Consume("mails", "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	for d := range deliveries {
		if send(string(d.Body)) == nil {
			err = d.Ack(false)
		} else {
			err = d.Reject(false)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
