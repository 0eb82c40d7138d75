package mqtest_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

const (
	// Every lock, session and timeout of the paused process lasts pausedTimeout.
	pausedTimeout = 6 * time.Second
	pauseLength   = pausedTimeout + time.Second
	pausedEnv     = "MQTEST_PAUSED"
)

// Virtual time has no pauses, so the test runs itself in a child process, which stops as at a breakpoint.
func TestBreakpointRepeatsAndFailsNothing(t *testing.T) {
	if os.Getenv(pausedEnv) != "" {
		workThroughABreakpoint(t)
		return
	}
	t.Parallel()

	var output bytes.Buffer
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=3m")
	child.Env = append(os.Environ(), pausedEnv+"=1")
	child.Stdout = &output
	child.Stderr = &output
	require.NoError(t, child.Start())

	var status syscall.WaitStatus
	_, err := syscall.Wait4(child.Process.Pid, &status, syscall.WUNTRACED, nil)
	require.NoError(t, err)
	if status.Stopped() {
		defer time.AfterFunc(pauseLength, func() { _ = child.Process.Signal(syscall.SIGCONT) }).Stop()
	}
	err = child.Wait()
	require.NoError(t, err, output.String())
}

// breakpoint holds up work until the process has been stopped and continued.
type breakpoint struct {
	reached, finished sync.WaitGroup
	passed            chan struct{}
}

func workThroughABreakpoint(t *testing.T) {
	b := &breakpoint{passed: make(chan struct{})}
	var clients []*mq.Client
	for _, brokers := range []int{1, 3} {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: brokers, Servers: brokers, Broker: mq.Config{
			GroupConsumerSessionTimeout: pausedTimeout, GroupConsumerHeartbeatInterval: 300 * time.Millisecond,
			ZookeeperSessionTimeout: time.Second, // the default, but without the kit's grace
		}})
		client, err := mq.Connect(t.Context(), mq.ClientConfig{Seeds: c.Addrs(), Network: c.Network, RequestTimeout: pausedTimeout})
		require.NoError(t, err)
		defer client.Close()
		clients = append(clients, client)

		b.holdJob(t, client)
		b.holdRecord(t, client, mq.GroupProtocolClassic)
		b.holdRecord(t, client, mq.GroupProtocolConsumer)
	}
	b.reached.Wait()
	for _, client := range clients {
		b.holdTransaction(t, client)
	}
	b.reached.Wait()

	runtime.LockOSThread()
	require.NoError(t, syscall.Tgkill(os.Getpid(), syscall.Gettid(), syscall.SIGSTOP))
	runtime.UnlockOSThread()

	// The work goes on for a moment, in which every periodic check of a deadline comes.
	time.AfterFunc(1500*time.Millisecond, func() { close(b.passed) })
	b.finished.Wait()
}

// handler returns a handler for the values "held" and "last", and a context that ends after the second.
func (b *breakpoint) handler(t *testing.T, name string) (context.Context, func(context.Context, []byte) error) {
	b.reached.Add(1)
	untilLast, stop := context.WithCancel(t.Context())
	t.Cleanup(stop)

	var runs atomic.Int32
	return untilLast, func(ctx context.Context, value []byte) error {
		if string(value) == "last" {
			stop()
			return nil
		}
		if assert.EqualValues(t, 1, runs.Add(1), "%s is repeated", name) {
			b.reached.Done()
		}
		<-b.passed
		assert.NoError(t, context.Cause(ctx), name)
		return nil
	}
}

func (b *breakpoint) holdJob(t *testing.T, client *mq.Client) {
	q, err := client.NewQueue(mq.QueueConfig{Name: "jobs", Topic: "jobs", LockDuration: pausedTimeout, OrderByKey: true})
	require.NoError(t, err)
	key := []byte("key")
	require.NoError(t, q.Send(t.Context(), &mq.Message{Key: key, Value: []byte("held")}, &mq.Message{Key: key, Value: []byte("last")}))

	ctx, handle := b.handler(t, "the job")
	b.finished.Go(func() {
		assert.NoError(t, q.Receive(ctx, func(ctx context.Context, m *mq.Message) error { return handle(ctx, m.Value) }))
	})
}

func (b *breakpoint) holdRecord(t *testing.T, client *mq.Client, protocol mq.GroupProtocol) {
	name := fmt.Sprint("group-", protocol)
	require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: name, Partitions: 1}))
	p, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	require.NoError(t, p.SendSync(t.Context(), &mq.Record{Topic: name, Value: []byte("held")}, &mq.Record{Topic: name, Value: []byte("last")}))

	cfg := mq.ConsumerConfig{Group: name, GroupProtocol: protocol, Topics: []string{name}}
	if protocol == mq.GroupProtocolClassic {
		cfg.SessionTimeout = pausedTimeout
		cfg.HeartbeatInterval = 300 * time.Millisecond
	}
	consumer, err := client.NewConsumer(cfg)
	require.NoError(t, err)

	ctx, handle := b.handler(t, name)
	b.finished.Go(func() {
		assert.NoError(t, consumer.Handle(ctx, mq.HandleConfig{}, func(ctx context.Context, r *mq.Record) error { return handle(ctx, r.Value) }))
	})
}

// holdTransaction keeps a transaction open, with one record written and one in the producer's buffer.
func (b *breakpoint) holdTransaction(t *testing.T, client *mq.Client) {
	require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "orders", Partitions: 1}))
	p, err := client.NewProducer(mq.ProducerConfig{
		TransactionalID: "id", TransactionTimeout: pausedTimeout, DeliveryTimeout: pausedTimeout, Linger: time.Second,
	})
	require.NoError(t, err)

	b.reached.Add(1)
	b.finished.Go(func() {
		assert.NoError(t, p.Transact(t.Context(), func(tx *mq.Transaction) error {
			assert.NoError(t, tx.Send(&mq.Record{Topic: "orders"}))
			assert.NoError(t, p.Flush(t.Context()))
			assert.NoError(t, tx.Send(&mq.Record{Topic: "orders"}))
			b.reached.Done()
			<-b.passed
			return nil
		}))
	})
}
