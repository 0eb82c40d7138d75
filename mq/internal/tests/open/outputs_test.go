//go:build integration

package open_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// billingTest has the topics orders and invoices, and a topic that refuses the records of refused.
type billingTest struct {
	*idleTest
	cluster  *mqtest.Cluster
	producer *mq.Producer
}

func withOrders(t *testing.T, orders int, fn func(*billingTest)) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.topic("orders", 1)
		t.topic("invoices", 1)
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "small", Partitions: 1, Configs: map[string]string{"max.message.bytes": "1000"}}))
		records := make([]*mq.Record, orders)
		for i := range records {
			records[i] = &mq.Record{Topic: "orders", Key: fmt.Append(nil, i)}
		}
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
		require.NoError(t, producer.SendSync(t.ctx, records...))
		fn(&billingTest{t, c, producer})
	})
}

// refused returns a record that Send accepts, and the broker refuses.
func refused() *mq.Record { return &mq.Record{Topic: "small", Value: make([]byte, 2000)} }

func (t *billingTest) invoice(ctx context.Context, key []byte) error {
	return t.producer.Send(ctx, &mq.Record{Topic: "invoices", Key: key}, nil)
}

func (t *billingTest) committed() int { return int(max(t.billed(t.cluster)[0], 0)) }

// invoiced returns how many different keys the invoices have.
func (t *billingTest) invoiced() int {
	keys := map[string]bool{}
	for _, r := range t.cluster.Records("invoices") {
		keys[string(r.Key)] = true
	}
	return len(keys)
}

func (t *billingTest) handleOrders(cfg mq.HandleConfig, handle func(context.Context, *mq.Record) error) {
	orders := t.consumer("billing", "orders")
	t.client.Go(func(ctx context.Context) error { return orders.Handle(ctx, cfg, handle) })
}

func (t *billingTest) stall(topic string) {
	t.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: topic, Times: mqtest.Always, Err: mq.ErrNotEnoughReplicas})
}

// orderBody handles one order with the given context.
type orderBody func(ctx context.Context, key []byte) error

// orderLoops run each kind of loop that has no context for its body. Each ends at any error, as most programs do, and
// returns a function that counts the finished orders.
var orderLoops = map[string]func(*billingTest, orderBody) (finished func() int){
	"Records with AutoCommitInterval": func(t *billingTest, body orderBody) func() int {
		orders := harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, AutoCommitInterval: time.Second}))
		t.client.Go(func(ctx context.Context) error {
			for r, err := range orders.Records(ctx) {
				if err != nil {
					return err
				}
				if err := body(ctx, r.Key); err != nil {
					return err
				}
			}
			return nil
		})
		return t.committed
	},
	"Records with Commit": func(t *billingTest, body orderBody) func() int {
		orders := t.consumer("billing", "orders")
		t.client.Go(func(ctx context.Context) error {
			for ctx.Err() == nil {
				one, stop := context.WithCancel(ctx)
				for r, err := range orders.Records(one) {
					if err == nil {
						err = body(ctx, r.Key)
					}
					stop()
					if err != nil {
						return err
					}
				}
				stop()
				if err := orders.Commit(ctx); err != nil {
					return err
				}
			}
			return nil
		})
		return t.committed
	},
	"Process": func(t *billingTest, body orderBody) func() int {
		orders := t.consumer("billing", "orders")
		p := harness.Must(t.client.NewProducer(mq.ProducerConfig{TransactionalID: "billing"}))
		t.client.Go(func(ctx context.Context) error {
			return p.Process(ctx, orders, func(_ *mq.Transaction, r *mq.Record) error { return body(ctx, r.Key) })
		})
		return t.committed
	},
	"Messages": func(t *billingTest, body orderBody) func() int {
		count := len(t.cluster.Records("orders"))
		orders := harness.Must(t.client.NewQueue(mq.EventQueue("billing", "orders")))
		t.client.Go(func(ctx context.Context) error {
			for m, err := range orders.Messages(ctx) {
				if err != nil {
					return err
				}
				if err := m.Settle(ctx, body(ctx, m.Key)); err != nil {
					return err
				}
			}
			return nil
		})
		return func() int {
			info := harness.Must(orders.Info(t.ctx))
			return count - int(info.Unfinished()+info.Dead)
		}
	},
}

func TestLoopBodyIsRepeatedUntilItsOutputIsWritten(t *testing.T) {
	for name, start := range orderLoops {
		t.Run(name, func(t *testing.T) {
			withOrders(t, 1, func(t *billingTest) {
				var fixed atomic.Bool
				finished := start(t, func(ctx context.Context, key []byte) error {
					t.handled.Add(1)
					if fixed.Load() {
						return t.invoice(ctx, key)
					}
					return t.producer.Send(ctx, refused(), nil)
				})
				testwait.Sleep(10 * time.Second)
				require.Greater(t, t.handled.Load(), int64(1))
				require.Zero(t, finished())

				fixed.Store(true)
				testwait.Sleep(time.Minute)
				require.Equal(t, 1, finished())
				require.Equal(t, 1, t.invoiced())
				require.ErrorIs(t, t.client.Shutdown(t.ctx), mq.ErrMessageTooLarge)
			})
		})
	}
}

func TestLostMetricOfARequestEndsNoLoop(t *testing.T) {
	for name, start := range orderLoops {
		t.Run(name, func(t *testing.T) {
			withOrders(t, 10, func(t *billingTest) {
				server := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { _ = t.producer.Send(r.Context(), refused(), nil) })
				third := make(chan struct{})
				finished := start(t, func(ctx context.Context, key []byte) error {
					if t.handled.Add(1) == 3 {
						close(third)
					}
					testwait.Sleep(time.Second)
					return t.invoice(ctx, key)
				})
				<-third
				server.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil))

				testwait.Sleep(time.Minute)
				require.Equal(t, 10, finished())
				require.Equal(t, 10, t.invoiced())
				require.EqualValues(t, 11, t.handled.Load())
				err := t.client.Shutdown(t.ctx)
				require.ErrorContains(t, err, "has failed for 1 record:")
				require.NotContains(t, err.Error(), "loop")
			})
		})
	}
}

func TestMetricsThatKeepFailingEndNoCommits(t *testing.T) {
	for name, start := range orderLoops {
		t.Run(name, func(t *testing.T) {
			withOrders(t, 50, func(t *billingTest) {
				go func() {
					for retry.Sleep(t.ctx, 70*time.Millisecond) == nil {
						_ = t.producer.Send(t.ctx, refused(), nil) // fails only at the test's end
					}
				}()
				finished := start(t, func(ctx context.Context, key []byte) error {
					testwait.Sleep(10 * time.Millisecond)
					return t.invoice(ctx, key)
				})
				testwait.Sleep(2 * time.Minute)
				require.Equal(t, 50, finished())
				require.Equal(t, 50, t.invoiced())
			})
		})
	}
}

func TestStalledRecordEndsNoLoopInARebalance(t *testing.T) {
	withOrders(t, 10, func(t *billingTest) {
		t.stall("small")
		cfg := mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, GroupProtocol: mq.GroupProtocolClassic, AutoCommitInterval: time.Hour}
		orders := harness.Must(t.client.NewConsumer(cfg))
		t.client.Go(func(ctx context.Context) error {
			for r, err := range orders.Records(ctx) {
				if err != nil {
					return err
				}
				testwait.Sleep(time.Second)
				if r.Offset < 3 {
					continue
				}
				if err := t.producer.Send(ctx, &mq.Record{Topic: "small"}, nil); err != nil {
					return err
				}
			}
			return nil
		})
		testwait.Sleep(20 * time.Second)

		harness.Must(t.client.NewConsumer(cfg))
		testwait.Sleep(25 * time.Second) // less than a rebalance waits for a body
		require.Equal(t, 3, t.committed())
		t.cluster.Heal()
		require.NoError(t, t.client.Shutdown(t.ctx))
	})
}

func TestRebalanceDuringAnOutageEndsNoHandle(t *testing.T) {
	withOrders(t, 1, func(t *billingTest) {
		t.stall("invoices")
		cfg := mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, GroupProtocol: mq.GroupProtocolClassic}
		start := func() {
			orders := harness.Must(t.client.NewConsumer(cfg))
			t.client.Go(func(ctx context.Context) error {
				return orders.Handle(ctx, mq.HandleConfig{}, func(ctx context.Context, order *mq.Record) error { return t.invoice(ctx, order.Key) })
			})
		}
		start()
		for range 10 { // in each round a member waits for an output that has failed before
			testwait.Sleep(3 * time.Minute)
			start()
		}

		t.cluster.Heal()
		testwait.Sleep(time.Minute)
		require.Equal(t, 1, t.committed())
		require.NoError(t, t.client.Shutdown(t.ctx))
	})
}

func TestInputsBeforeAFailedOutputAreFinished(t *testing.T) {
	for name, start := range orderLoops {
		t.Run(name, func(t *testing.T) {
			withOrders(t, 10, func(t *billingTest) {
				finished := start(t, func(ctx context.Context, key []byte) error {
					if string(key) == "9" {
						return t.producer.Send(ctx, refused(), nil)
					}
					return t.invoice(ctx, key)
				})
				testwait.Sleep(time.Minute)
				require.Equal(t, 9, finished())
			})
		})
	}
}

func TestOutputOfABodysHelperIsNotLost(t *testing.T) {
	for name, start := range orderLoops {
		t.Run(name, func(t *testing.T) {
			withOrders(t, 1, func(t *billingTest) {
				require.NoError(t, t.producer.Send(t.ctx, refused(), nil)) // the topic also fails outside all bodies
				require.Error(t, t.producer.Flush(t.ctx))

				finished := start(t, func(ctx context.Context, _ []byte) error {
					sent := make(chan error)
					go func() { sent <- t.producer.Send(ctx, refused(), nil) }()
					t.handled.Add(1)
					return <-sent
				})
				testwait.Sleep(20 * time.Second)
				require.Greater(t, t.handled.Load(), int64(2))
				require.Zero(t, finished())
			})
		})
	}
}

func TestOnlyAMessagesOwnOutputDeadLettersIt(t *testing.T) {
	withOrders(t, 0, func(t *billingTest) {
		cfg := mq.JobQueue("mail")
		cfg.DeliveriesMax = 1
		jobs := t.queue(cfg, &mq.Message{Value: []byte("beside a metric")}, &mq.Message{Value: []byte("own")})
		t.client.Go(func(ctx context.Context) error {
			metricIsLost := false
			for m, err := range jobs.Messages(ctx) {
				if err != nil {
					return err
				}
				t.handled.Add(1)
				if string(m.Value) == "own" {
					err = t.producer.Send(m.Context(), refused(), nil)
				} else if !metricIsLost {
					metricIsLost = true
					err = t.producer.Send(t.ctx, refused(), nil)
				}
				if err := m.Settle(ctx, err); err != nil {
					return err
				}
			}
			return nil
		})
		testwait.Sleep(time.Minute)
		info := harness.Must(jobs.Info(t.ctx))
		require.Zero(t, info.Unfinished())
		require.EqualValues(t, 1, info.Dead)
		require.EqualValues(t, 3, t.handled.Load())
	})
}

func TestRefusedOutputsTakeOnlyTheirOwnInputs(t *testing.T) {
	withOrders(t, 1000, func(t *billingTest) {
		var calls [1000]atomic.Int64
		t.handleOrders(mq.HandleConfig{DeadLetters: "dlq.orders"}, func(ctx context.Context, order *mq.Record) error {
			if order.Offset%250 == 100 {
				return t.producer.Send(ctx, refused(), nil)
			}
			calls[order.Offset].Add(1)
			testwait.Sleep(time.Millisecond)
			return t.invoice(ctx, order.Key)
		})
		testwait.Sleep(2 * time.Minute)
		require.Equal(t, 1000, t.committed())
		require.Equal(t, 996, t.invoiced())
		require.Len(t, t.cluster.Records("dlq.orders"), 4)
		for i := range calls {
			require.LessOrEqual(t, calls[i].Load(), int64(2), "order %d", i)
		}
		require.NoError(t, t.producer.Flush(t.ctx), "the deliveries have answered for the failures")
		require.NoError(t, t.client.Shutdown(t.ctx))
	})
}

func TestOutageCommitsNothingAndEndsInBatches(t *testing.T) {
	withOrders(t, 2000, func(t *billingTest) {
		t.stall("invoices")
		t.handleOrders(mq.HandleConfig{}, func(ctx context.Context, order *mq.Record) error { return t.invoice(ctx, order.Key) })
		testwait.Sleep(3 * time.Minute)
		require.Zero(t, t.committed())

		t.cluster.Heal()
		testwait.Sleep(5 * time.Second) // a round trip for each invoice would take 80 s
		require.Equal(t, 2000, t.committed())
		require.Equal(t, 2000, t.invoiced())
	})
}

func TestJobIsAcceptedOnlyWithItsOutput(t *testing.T) {
	for _, timeout := range []time.Duration{0, time.Minute} {
		withOrders(t, 0, func(t *billingTest) {
			cfg := mq.JobQueue("mail")
			cfg.HandlerTimeout = timeout
			cfg.DeliveriesMax = 2
			jobs := t.queue(cfg, harness.Numbered(500)...)
			t.client.Go(func(ctx context.Context) error {
				return jobs.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
					t.handled.Add(1)
					if string(m.Value) == "7" {
						return t.producer.Send(ctx, refused(), nil)
					}
					return t.invoice(ctx, m.Value)
				})
			})
			testwait.Sleep(10 * time.Second) // a round trip for each invoice would take 20 s
			require.Equal(t, 499, t.invoiced())
			require.EqualValues(t, 501, t.handled.Load())
			info := harness.Must(jobs.Info(t.ctx))
			require.Zero(t, info.Unfinished())
			require.EqualValues(t, 1, info.Dead)
			require.NoError(t, t.client.Shutdown(t.ctx))
		})
	}
}

func TestNextJobOfAKeyWaitsForTheOutput(t *testing.T) {
	withOrders(t, 0, func(t *billingTest) {
		cfg := mq.JobQueue("mail")
		cfg.OrderByKey = true
		jobs := t.queue(cfg, &mq.Message{Key: []byte("ann"), Value: []byte("1")}, &mq.Message{Key: []byte("ann"), Value: []byte("2")})
		t.client.Go(func(ctx context.Context) error {
			return jobs.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
				if t.handled.Add(1) == 1 {
					return t.producer.Send(ctx, refused(), nil)
				}
				return t.invoice(ctx, m.Value)
			})
		})
		testwait.Sleep(time.Minute)
		invoices := t.cluster.Records("invoices")
		require.Len(t, invoices, 2)
		require.Equal(t, "1", string(invoices[0].Key))
	})
}

func TestFailedOutputBesideATransactionFailsItsInput(t *testing.T) {
	withOrders(t, 5, func(t *billingTest) {
		orders := t.consumer("billing", "orders")
		p := harness.Must(t.client.NewProducer(mq.ProducerConfig{TransactionalID: "billing"}))
		handle := func(ctx context.Context, order *mq.Record) error {
			if order.Offset == 2 {
				return t.producer.Send(ctx, refused(), nil)
			}
			return t.invoice(ctx, order.Key)
		}
		for t.committed() < 5 {
			err := p.Transact(t.ctx, func(tx *mq.Transaction) error {
				return tx.Handle(orders, mq.HandleConfig{DeadLetters: "dlq.orders", DeliveriesMax: 2}, handle)
			})
			require.True(t, err == nil || errors.Is(err, mq.ErrMessageTooLarge), err)
			testwait.Sleep(time.Second)
		}
		require.Equal(t, 4, t.invoiced())
		require.Len(t, t.cluster.Records("dlq.orders"), 1)
	})
}

func TestRecordsThatBelongToNoHandlerDelayNoInput(t *testing.T) {
	withOrders(t, 3, func(t *billingTest) {
		t.handleOrders(mq.HandleConfig{}, func(ctx context.Context, _ *mq.Record) error {
			t.handled.Add(1)
			time.AfterFunc(1500*time.Millisecond, func() { _ = t.producer.Send(context.WithoutCancel(ctx), refused(), nil) })
			testwait.Sleep(time.Second)
			return errors.Join(t.producer.Send(ctx, refused(), func(*mq.Record, error) {}), t.producer.Send(t.ctx, refused(), nil))
		})
		testwait.Sleep(30 * time.Second)
		require.EqualValues(t, 3, t.handled.Load())
		require.Equal(t, 3, t.committed())
		require.ErrorContains(t, t.client.Shutdown(t.ctx), "has failed for 6 records")
	})
}

func TestHandlersFlushReturnsItsOwnFailure(t *testing.T) {
	withOrders(t, 1, func(t *billingTest) {
		flushed := make(chan error, 1)
		t.handleOrders(mq.HandleConfig{DeadLetters: "dlq.orders", DeliveriesMax: 1}, func(ctx context.Context, _ *mq.Record) error {
			flushed <- errors.Join(t.producer.Send(ctx, refused(), nil), t.producer.Flush(ctx))
			return nil
		})
		require.ErrorIs(t, <-flushed, mq.ErrMessageTooLarge)
	})
}

func TestLostRecordIsReturnedByTheNextFlushAndAtTheEnd(t *testing.T) {
	for name, stop := range map[string]func(*billingTest) error{
		"Run":      func(t *billingTest) error { return t.client.Run(t.ctx, func(context.Context) error { return nil }) },
		"Shutdown": func(t *billingTest) error { return t.client.Shutdown(t.ctx) },
		"Close":    func(t *billingTest) error { return t.client.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			withOrders(t, 0, func(t *billingTest) {
				require.NoError(t, t.producer.Send(t.ctx, refused(), nil))
				require.ErrorIs(t, t.producer.Flush(t.ctx), mq.ErrMessageTooLarge)
				require.NoError(t, t.producer.Flush(t.ctx))
				require.ErrorIs(t, stop(t), mq.ErrMessageTooLarge)
				require.NoError(t, t.client.Close())
			})
		})
	}
}

func TestCloseWritesWhileItMakesProgress(t *testing.T) {
	for _, closesClient := range []bool{false, true} {
		withOrders(t, 0, func(t *billingTest) {
			t.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "invoices", Times: mqtest.Always, Delay: time.Second})
			p := harness.Must(t.client.NewProducer(mq.ProducerConfig{Linger: time.Minute, BatchBytesMax: 1000, InFlightMax: 1}))
			for range 10 {
				require.NoError(t, p.Send(t.ctx, &mq.Record{Topic: "invoices", Value: make([]byte, 600)}, nil))
			}
			if closesClient {
				require.NoError(t, t.client.Close())
			}
			require.NoError(t, p.Close())
			require.Len(t, t.cluster.Records("invoices"), 10)
		})
	}
}

func TestCloseGivesUpAfterTwoSecondsWithoutProgress(t *testing.T) {
	withOrders(t, 0, func(t *billingTest) {
		t.stall("invoices")
		require.NoError(t, t.invoice(t.ctx, nil))
		began := time.Now()
		require.ErrorIs(t, t.producer.Close(), mq.ErrClosed)
		require.Equal(t, 2*time.Second, time.Since(began), "virtual time")
	})
}

func TestStalledMetricDoesNotCostAStopItsCommit(t *testing.T) {
	withOrders(t, 1, func(t *billingTest) {
		handling := make(chan struct{})
		t.handleOrders(mq.HandleConfig{}, func(ctx context.Context, order *mq.Record) error {
			close(handling)
			<-t.client.Stopping()
			return nil
		})
		<-handling
		t.stall("invoices")
		require.NoError(t, t.invoice(t.ctx, nil))
		require.ErrorIs(t, t.within(10*time.Second, t.client.Shutdown), context.DeadlineExceeded)
		require.Equal(t, 1, t.committed())
	})
}

func TestStopWritesEveryRecordThatSendAccepts(t *testing.T) {
	withOrders(t, 0, func(t *billingTest) {
		accepted := make(chan int)
		go func() {
			n := 0
			for t.invoice(t.ctx, nil) == nil {
				n++
				testwait.Sleep(time.Millisecond)
			}
			accepted <- n
		}()
		testwait.Sleep(time.Second)
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.Len(t, t.cluster.Records("invoices"), <-accepted)
	})
}

func TestFunctionOfGoMakesALastWrite(t *testing.T) {
	withOrders(t, 0, func(t *billingTest) {
		t.client.Go(func(ctx context.Context) error {
			<-ctx.Done()
			testwait.Sleep(5 * time.Second)
			return t.producer.SendSync(context.WithoutCancel(ctx), &mq.Record{Topic: "invoices"})
		})
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.Equal(t, 1, t.invoiced())
	})
}

func TestFunctionsOfGoThatCallShutdownDoNotWaitForEachOther(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		first, second := t.start(t.client.Shutdown), t.start(func(context.Context) error { return t.client.Shutdown(t.ctx) })
		began := time.Now()
		<-first
		require.NoError(t, <-second)
		require.Less(t, time.Since(began), time.Second, "virtual time")
	})
}

func TestShutdownInMemoryHandlesWhatIsReadyAndReportsTheRest(t *testing.T) {
	for each, handled := range map[time.Duration]int64{100 * time.Millisecond: 20, 4 * time.Second: 2, 10 * time.Second: 1} {
		inMemory(t, "mem:", func(t *idleTest) {
			jobs := t.worker(func(ctx context.Context, _ *mq.Message) error {
				testwait.Sleep(each)
				if ctx.Err() == nil {
					t.handled.Add(1)
				}
				return ctx.Err()
			})
			testwait.Sleep(time.Minute)
			require.NoError(t, jobs.Send(t.ctx, harness.Numbered(20)...))

			err := t.within(12*time.Second, t.client.Shutdown)
			require.Equal(t, handled, t.handled.Load())
			if handled == 20 {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, fmt.Sprintf("has lost %d unfinished", 20-handled))
			require.NotContains(t, err.Error(), "cut short")
		})
	}
}

func TestReusedRecordGetsANewTimeAndNoWarning(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("readings", 8)
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
		reused := &mq.Record{Topic: "readings"}
		var sent []time.Time
		for i := range 5 {
			reused.Key = fmt.Append(nil, i)
			sent = append(sent, time.Now())
			require.NoError(t, producer.SendSync(t.ctx, reused))
			testwait.Sleep(time.Minute)
		}
		require.NotContains(t, t.log.String(), "level=WARN")

		left := len(sent)
		for r, err := range t.consumer("", "readings").Records(t.ctx) {
			require.NoError(t, err)
			require.WithinDuration(t, sent[r.Key[0]-'0'], r.Timestamp, time.Second)
			left--
			if left == 0 {
				break
			}
		}
	})
}

func TestReusedRecordDropsOnlyTheBrokersTime(t *testing.T) {
	withOrders(t, 0, func(t *billingTest) {
		configs := map[string]string{"message.timestamp.type": "LogAppendTime"}
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "stamped", Partitions: 1, Configs: configs}))
		reused := &mq.Record{Topic: "stamped"}
		require.NoError(t, t.producer.SendSync(t.ctx, reused))
		require.WithinDuration(t, time.Now(), reused.Timestamp, time.Second)

		testwait.Sleep(time.Minute)
		reused.Topic = "invoices"
		require.NoError(t, t.producer.SendSync(t.ctx, reused))
		chosen := time.Now().Add(-time.Hour)
		reused.Timestamp = chosen
		require.NoError(t, t.producer.SendSync(t.ctx, reused))

		invoices := t.cluster.Records("invoices")
		require.WithinDuration(t, time.Now(), invoices[0].Timestamp, 10*time.Second)
		require.WithinDuration(t, chosen, invoices[1].Timestamp, time.Millisecond)
	})
}
