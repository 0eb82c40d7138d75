package backup_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

// bank is a load whose state shows whether a cut is consistent.
//
//   - A clerk writes the numbers 0, 1, … to the partitions of orders in turn, each after the one before it has been
//     acknowledged. Then it sends a delayed job with that number, and sets the znode /last to it.
//   - A teller books each order in a transaction: a debit and a credit in different partitions of ledger, and its
//     offset.
//   - A worker does the even jobs by writing them to done, and rejects the odd ones, which become dead letters.
type bank struct {
	orders, jobs, booked atomic.Int64 // how many have been acknowledged
}

const branches = 3

var jobsQueue = mq.QueueConfig{Name: "jobs", Topic: "jobs", DeadLetters: "jobs-dead", DeliveriesMax: 1, DeleteFinished: true}

func number(r *mq.Record) int {
	n, _ := strconv.Atoi(string(r.Value))
	return n
}

func (b *bank) start(t *testing.T, c *mqtest.Cluster) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	client, znodes := c.Connect(), connectZK(t, c.Ensemble())
	for _, name := range []string{"orders", "ledger", "done"} {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: name, Partitions: branches}))
	}
	must(znodes.Create(ctx, "/last", []byte("-1"), zk.Persistent))(t)
	queue, p := must(client.NewQueue(jobsQueue))(t), producer(t, client)
	require.NoError(t, queue.Declare(ctx))
	var wg sync.WaitGroup
	wg.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			value := []byte(strconv.Itoa(n))
			if p.SendSync(ctx, &mq.Record{Topic: "orders", Partition: int32(n % branches), Value: value}) != nil {
				return
			}
			b.orders.Add(1)
			if queue.Send(ctx, &mq.Message{Value: value, Delay: time.Duration(1+n%7*40) * time.Millisecond}) != nil {
				return
			}
			b.jobs.Add(1)
			_, _ = znodes.Set(ctx, "/last", value, zk.AnyVersion)
			time.Sleep(20 * time.Millisecond)
		}
	})
	wg.Go(func() { b.tell(ctx, client) })
	wg.Go(func() { _ = work(ctx, queue, p) })
	return func() {
		cancel()
		wg.Wait()
	}
}

func (b *bank) tell(ctx context.Context, client *mq.Client) {
	p, errP := client.NewProducer(mq.ProducerConfig{TransactionalID: "teller", Partitioner: mq.ManualPartitioner})
	c, errC := client.NewConsumer(mq.ConsumerConfig{Group: "tellers", Topics: []string{"orders"}, AutoOffsetReset: mq.ResetEarliest})
	for errP == nil && errC == nil && ctx.Err() == nil {
		err := p.Transact(ctx, func(tx *mq.Transaction) error {
			for r, err := range tx.Records(c) {
				if err != nil {
					return err
				}
				debit := &mq.Record{Topic: "ledger", Partition: r.Partition, Key: []byte("debit"), Value: r.Value}
				credit := &mq.Record{Topic: "ledger", Partition: (r.Partition + 1) % branches, Key: []byte("credit"), Value: r.Value}
				if err := tx.Send(debit); err != nil {
					return err
				}
				time.Sleep(10 * time.Millisecond)
				return tx.Send(credit)
			}
			return errors.New("no order")
		})
		if err == nil {
			b.booked.Add(1)
		}
	}
}

func work(ctx context.Context, queue *mq.Queue, p *mq.Producer) error {
	return queue.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
		if n, _ := strconv.Atoi(string(m.Value)); n%2 == 1 {
			return errors.New("odd")
		}
		return p.SendSync(ctx, &mq.Record{Topic: "done", Value: m.Value})
	})
}

// statement is a backup, with what had been acknowledged when it began.
type statement struct {
	stream               []byte
	orders, jobs, booked int
}

func (b *bank) backUp(t *testing.T, client *mq.Client, meanwhile func()) statement {
	s := statement{orders: int(b.orders.Load()), jobs: int(b.jobs.Load()), booked: int(b.booked.Load())}
	var stream bytes.Buffer
	once := sync.OnceFunc(meanwhile)
	must(backup.Write(t.Context(), client, &stream, backup.Config{Progress: func(int64, int64) { once() }}))(t)
	s.stream = stream.Bytes()
	return s
}

// audit restores a backup on some brokers, and checks the books.
func (s statement) audit(t *testing.T, brokers int) {
	c := mqtest.Start(t, mq.ClusterConfig{Brokers: brokers, Servers: brokers, Backup: bytes.NewReader(s.stream)})
	defer c.Close()
	ctx, client := t.Context(), c.Connect()
	for p := range int32(branches) {
		c.WaitInSync("ledger", p, brokers)
	}
	time.Sleep(time.Second) // for the markers
	require.Equal(t, must(client.ListOffsets(ctx, "ledger", mq.OffsetLatest))(t), must(client.ListStableOffsets(ctx, "ledger", mq.OffsetLatest))(t), "a transaction is open")

	orders := read(t, client, "orders")
	require.GreaterOrEqual(t, len(orders), s.orders)
	positions, booked := must(client.CommittedOffsets(ctx, "tellers"))(t), map[string]int{}
	for _, r := range orders {
		require.Less(t, number(r), len(orders), "an earlier order is missing")
		if r.Offset < positions[mq.TopicPartition{Topic: "orders", Partition: r.Partition}].Offset {
			booked["debit "+string(r.Value)], booked["credit "+string(r.Value)] = 1, 1
		}
	}
	sum, entries := 0, map[string]int{}
	for _, p := range positions {
		sum += int(p.Offset)
	}
	require.Equal(t, 2*sum, len(booked), "a position is beyond its log")
	for _, r := range read(t, client, "ledger") {
		entries[fmt.Sprintf("%s %s", r.Key, r.Value)]++
	}
	require.Equal(t, booked, entries)
	require.GreaterOrEqual(t, sum, s.booked)

	data, _, err := connectZK(t, c.Ensemble()).Get(ctx, "/last")
	require.NoError(t, err)
	require.Contains(t, []int{len(orders) - 1, len(orders) - 2}, number(&mq.Record{Value: data}), "the znodes are of another moment")

	// Jobs that were running at the cut are first reserved for their former receiver, as after any change of leader.
	working, stop := context.WithTimeout(ctx, share.ReclaimWait*time.Millisecond+3*time.Second)
	defer stop()
	_ = work(working, must(client.NewQueue(jobsQueue))(t), producer(t, client))
	finished := map[int]bool{}
	for _, r := range append(read(t, client, "done"), read(t, client, "jobs-dead")...) {
		finished[number(r)] = true
	}
	for n := range max(s.jobs, len(orders)-1) {
		require.True(t, finished[n], "job %d is missing", n)
	}
}

// distantClient returns a client that is the further from a broker the higher its id, so that much happens between the
// moments at which the brokers get a request.
func distantClient(t *testing.T, c *mqtest.Cluster) *mq.Client {
	for _, id := range c.IDs() {
		c.Network.Delay("operator", mqtest.Host(id), time.Duration(id)*40*time.Millisecond)
	}
	client := must(mq.Connect(t.Context(), mq.ClientConfig{Seeds: c.Addrs(), Network: c.Network.Host("operator")}))(t)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func TestBankFromThreeToOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, b := mqtest.Start(t), new(bank)
		stop, client := b.start(t, c), distantClient(t, c)
		defer stop()
		time.Sleep(500 * time.Millisecond)
		first := b.backUp(t, client, stop) // the cut is taken by then
		require.NotZero(t, first.booked)
		first.audit(t, 1)
	})
}

func TestBankWithAKilledBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, b := mqtest.Start(t), new(bank)
		stop, client := b.start(t, c), distantClient(t, c)
		defer stop()
		time.Sleep(300 * time.Millisecond)
		calls := 0
		s := statement{orders: int(b.orders.Load()), jobs: int(b.jobs.Load()), booked: int(b.booked.Load())}
		var stream bytes.Buffer
		var firstCut int64
		must(backup.Write(t.Context(), client, &stream, backup.Config{Progress: func(_, total int64) {
			calls++
			if calls == 1 {
				firstCut = total
				c.Kill(c.Leader("orders", 0))
			} else if total != firstCut {
				stop()
			}
		}}))(t)
		require.Greater(t, must(backup.Verify(t.Context(), bytes.NewReader(stream.Bytes())))(t).Offsets, firstCut, "it has begun again")
		s.stream = stream.Bytes()
		s.audit(t, 1)
	})
}

func TestBankFromOneToThree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, b := mqtest.Start(t, oneBroker), new(bank)
		stop, client := b.start(t, c), distantClient(t, c)
		defer stop()
		time.Sleep(500 * time.Millisecond)
		b.backUp(t, client, stop).audit(t, 3)
	})
}

// A backup that dies between its steps holds nobody up beyond the lease.
func TestAppendsWaitForLessThanASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, oneBroker)
		client, operator := c.Connect(), distantClient(t, c)
		require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "a"}))
		c.Network.Delay("operator", mqtest.Host(1), time.Second)
		failed := make(chan error, 1)
		go func() {
			_, err := backup.Write(t.Context(), operator, io.Discard, backup.Config{Timeout: time.Second})
			failed <- err
		}()
		var longest time.Duration
		for p := producer(t, client); len(failed) == 0; time.Sleep(100 * time.Millisecond) {
			began := time.Now()
			require.NoError(t, p.SendSync(t.Context(), &mq.Record{Topic: "a"}))
			longest = max(longest, time.Since(began))
		}
		require.ErrorContains(t, <-failed, "did not all respond within")
		require.Greater(t, longest, 500*time.Millisecond)
		require.Less(t, longest, time.Second)
	})
}
