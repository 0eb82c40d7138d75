package gocloud

import (
	"context"

	"gocloud.dev/pubsub/driver"

	"github.com/vivarium-go/vivarium/mq"
)

// topic implements [driver.Topic].
type topic struct{ *endpoint }

func (t *topic) SendBatch(ctx context.Context, batch []*driver.Message) error {
	if err := t.checkTopic(ctx); err != nil {
		return err
	}

	messages := make([]*mq.Message, len(batch))
	for i, m := range batch {
		messages[i] = &mq.Message{Value: m.Body}
		for key, value := range m.Metadata {
			messages[i].Headers = append(messages[i].Headers, mq.Header{Key: key, Value: []byte(value)})
		}
		if m.BeforeSend != nil {
			if err := m.BeforeSend(convertTo(messages[i])); err != nil {
				return err
			}
		}
	}
	if err := t.queue.Send(ctx, messages...); err != nil {
		return err
	}

	for i, m := range batch {
		if m.AfterSend != nil {
			if err := m.AfterSend(convertTo(messages[i])); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t *topic) Close() error { return t.queue.Close() }
