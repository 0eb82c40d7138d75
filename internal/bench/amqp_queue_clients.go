package bench

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	amqp091 "github.com/rabbitmq/amqp091-go"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
)

// The benchmark queueLoad measures the steps in the life of a queue, from its declaration to its deletion. This file
// has its two clients. One speaks AMQP, to our gateway or to RabbitMQ. The other does the same work directly on the
// brokers.

// queueClient carries out the steps of a queueLoad.
type queueClient interface {
	io.Closer
	declare(queue string) error
	publishOne(queue string) error
	consumeOne(queue string, publish func() error) error
	reply(queue string) error // the whole life of a temporary queue for one reply
	delete(queue string) error
}

type queueDialer func(context.Context, *amqpServer) (queueClient, error)

// amqpQueues is the queueClient of the gateway and of RabbitMQ.
type amqpQueues struct {
	*amqpClient
	quorum bool // RabbitMQ replicates only quorum queues, whereas the gateway replicates every shared queue
}

// dial returns a copy of c with a new connection.
func (c amqpQueues) dial(ctx context.Context, server *amqpServer) (queueClient, error) {
	client, err := dialAMQP(ctx, server.addr)
	return amqpQueues{client, c.quorum}, err
}

func (c amqpQueues) declare(queue string) error {
	if c.quorum {
		return c.amqpClient.declare(queue) // with a replica on each node
	}
	_, err := c.QueueDeclare(queue, true, false, false, false, nil) // durable, and not auto-delete
	return err
}

func (c amqpQueues) delete(queue string) error {
	_, err := c.QueueDelete(queue, false, false, false)
	return err
}

// reply takes one message through a new auto-delete queue. A quorum queue cannot be one, so the client deletes it.
func (c amqpQueues) reply(queue string) error {
	queue += "-reply"
	var arguments amqp091.Table
	if c.quorum {
		arguments = amqp091.Table{"x-queue-type": "quorum"}
	}
	autoDelete := !c.quorum
	if _, err := c.QueueDeclare(queue, true, autoDelete, false, false, arguments); err != nil {
		return err
	}
	if err := c.consumeOne(queue, func() error { return c.publishOne(queue) }); err != nil {
		return err
	}
	if err := c.Cancel(queue, false); err != nil || autoDelete {
		return err
	}
	return c.delete(queue)
}

// consumeOne starts a consumer whose tag is the queue's name, calls publish, and acknowledges one delivery.
func (c amqpQueues) consumeOne(queue string, publish func() error) error {
	deliveries, err := c.Consume(queue, queue, false, false, false, false, nil)
	if err != nil {
		return err
	}
	if err := publish(); err != nil {
		return err
	}
	return (<-deliveries).Ack(false) // which fails if the channel has closed
}

// brokerQueues gives each queue a topic and a share group, as the gateway does, but stores no AMQP definitions in
// ZooKeeper. It runs outside the measured process, so it shows what would remain if the gateway cost nothing.
type brokerQueues struct {
	ctx       context.Context
	client    *mq.Client
	producer  *mq.Producer
	queues    map[string]*mq.Queue
	receivers map[string]func() error // each stops a queue's receiver
}

func overKafka(ctx context.Context, server *amqpServer) (queueClient, error) {
	addr, err := server.processes.all[0].awaitOutput(ctx, `(?m)^ready .*kafka=(\S+)\s`)
	if err != nil {
		return nil, err
	}
	client, err := mq.Open(ctx, "kafka://"+addr)
	if err != nil {
		return nil, err
	}
	producer, err := client.NewProducer(mq.ProducerConfig{})
	if err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return &brokerQueues{ctx, client, producer, map[string]*mq.Queue{}, map[string]func() error{}}, nil
}

// Close also ends the receivers.
func (c *brokerQueues) Close() error { return c.client.Close() }

func (c *brokerQueues) declare(queue string) error {
	topic := mq.TopicSpec{Name: queue, Partitions: 1, Configs: map[string]string{"queue.delete.finished": "true"}}
	if err := c.client.CreateTopic(c.ctx, topic); err != nil {
		return err
	}
	q, err := c.client.NewQueue(queueseam.Bare(mq.QueueConfig{Name: queue, Topic: queue, DeliveriesMax: -1, LockDuration: 15 * time.Second}))
	if err != nil {
		return err
	}
	c.queues[queue] = q
	return q.Declare(c.ctx)
}

func (c *brokerQueues) publishOne(queue string) error {
	return c.producer.SendSync(c.ctx, &mq.Record{Topic: queue, Value: payload(recordBytes)})
}

func (c *brokerQueues) consumeOne(queue string, publish func() error) error {
	ctx, cancel := context.WithCancel(c.ctx)
	handled, ended := make(chan struct{}), make(chan error, 1)
	q := c.queues[queue]
	noteHandled := sync.OnceFunc(func() { close(handled) })
	go func() {
		ended <- q.Receive(ctx, func(context.Context, *mq.Message) error {
			noteHandled()
			return nil
		})
	}()
	c.receivers[queue] = func() error {
		cancel()
		return <-ended
	}

	if err := publish(); err != nil {
		return err
	}
	select {
	case <-handled:
		return nil
	case err := <-ended:
		return errors.Join(errors.New("the receiver has ended without a message"), err)
	}
}

func (c *brokerQueues) reply(queue string) error {
	queue += "-reply"
	if err := c.declare(queue); err != nil {
		return err
	}
	if err := c.consumeOne(queue, func() error { return c.publishOne(queue) }); err != nil {
		return err
	}
	return c.delete(queue)
}

func (c *brokerQueues) delete(queue string) error {
	if stop := c.receivers[queue]; stop != nil {
		if err := stop(); err != nil {
			return err
		}
	}
	if err := c.client.DeleteTopics(c.ctx, queue); err != nil {
		return err
	}
	_, err := c.queues[queue].Delete(c.ctx)
	return errors.Join(err, c.queues[queue].Close())
}
