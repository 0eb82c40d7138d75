package bench

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"sync"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/mq"
)

// This file measures a group's replay of a topic into a database, which has each partition's position too. The figure
// is the processor time of the broker, the client and the database together.

const (
	sinkPartitions = 6
	sinkBatchMax   = 500
)

// sinkStore is where a replay goes.
type sinkStore interface {
	position(ctx context.Context, key string) (string, error)
	// commit stores some values, and replaces the position.
	commit(ctx context.Context, update mq.PositionUpdate, values [][]byte) error
	Close() error
}

// sinkReplay fills a topic with n records, and returns a function that stores all of them.
type sinkReplay func(ctx context.Context, store sinkStore, n int) (replay, closeAll func() error, _ error)

func sinkRows() []Row {
	row := func(name, title string, perSecond float64, open func(dir string) (sinkStore, error)) Row {
		return Row{Name: "sink/" + name, Title: title + ": processor time for a record", Unit: "µs", Lower: true, Subjects: []Subject{
			{Name: "HandleBatch", Role: Ours, Start: timeSink(open, perSecond, ourReplay(true))},
			{Name: "Handle", Role: Ours, Start: timeSink(open, perSecond/20, ourReplay(false))},
			{Name: "franz-go on kfake", Role: Peer, Start: timeSink(open, perSecond, franzReplay)},
		}}
	}
	return []Row{
		row("sqlite", "a replay into SQLite, exactly once", 50_000, openSQLiteStore),
		row("nothing", "the same replay without a database", 500_000, func(string) (sinkStore, error) { return new(positionsOnly), nil }),
	}
}

// timeSink replays perSecond records for each second of Env.Dur.
func timeSink(open func(dir string) (sinkStore, error), perSecond float64, prepare sinkReplay) func(context.Context, *Env) (*Bench, error) {
	return func(ctx context.Context, env *Env) (*Bench, error) {
		dir, remove, err := env.TempDir()
		if err != nil {
			return nil, err
		}
		store, err := open(dir)
		if err != nil {
			return nil, errors.Join(err, remove())
		}
		n := max(int(perSecond*env.Dur.Seconds()), sinkPartitions)
		replay, closeAll, err := prepare(ctx, store, n)
		if err != nil {
			return nil, errors.Join(err, store.Close(), remove())
		}

		return &Bench{
			Close: func() error { return errors.Join(closeAll(), store.Close(), remove()) },
			Run: func(context.Context) (float64, error) {
				before := ownSeconds()
				err := replay()
				return (ownSeconds() - before) * 1e6 / float64(n), err
			},
		}, nil
	}
}

func ourReplay(inBatches bool) sinkReplay {
	return func(ctx context.Context, store sinkStore, n int) (replay, closeAll func() error, _ error) {
		client, err := mq.Open(ctx, "mem:?retention=1h")
		if err != nil {
			return nil, nil, err
		}
		if err := fillSinkTopic(ctx, client, n); err != nil {
			return nil, nil, errors.Join(err, client.Close())
		}
		return func() error { return handleAll(ctx, client, mqTopic, store, n, inBatches) }, client.Close, nil
	}
}

func fillSinkTopic(ctx context.Context, client *mq.Client, n int) error {
	if err := client.CreateTopic(ctx, mq.TopicSpec{Name: mqTopic, Partitions: sinkPartitions}); err != nil {
		return err
	}
	producer, err := client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	if err != nil {
		return err
	}
	value := payload(recordBytes)
	for i := range n {
		if err := producer.Send(ctx, &mq.Record{Topic: mqTopic, Partition: int32(i % sinkPartitions), Value: value}, nil); err != nil {
			return err
		}
	}
	return producer.Shutdown(ctx)
}

// handleAll stores a topic's n records.
func handleAll(ctx context.Context, client *mq.Client, topic string, store sinkStore, n int, inBatches bool) error {
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "sink", Topics: []string{topic}, LoadPosition: store.position})
	if err != nil {
		return err
	}
	handling, stop := context.WithCancel(ctx)
	defer stop()
	commit := func(ctx context.Context, batch []*mq.Record) error {
		update, err := mq.Checkpoint(ctx)
		if err != nil {
			return err
		}
		values := make([][]byte, len(batch))
		for i, r := range batch {
			values[i] = r.Value
		}
		if err := store.commit(ctx, update, values); err != nil {
			return err
		}
		n -= len(batch)
		if n == 0 {
			stop()
		}
		return nil
	}

	if inBatches {
		err = consumer.HandleBatch(handling, mq.HandleConfig{DeliveriesMax: 1, BatchRecordsMax: sinkBatchMax}, commit)
	} else {
		err = consumer.Handle(handling, mq.HandleConfig{DeliveriesMax: 1}, func(ctx context.Context, r *mq.Record) error {
			return commit(ctx, []*mq.Record{r})
		})
	}
	return errors.Join(err, ctx.Err())
}

func franzReplay(ctx context.Context, store sinkStore, n int) (replay, closeAll func() error, _ error) {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(sinkPartitions, mqTopic))
	if err != nil {
		return nil, nil, err
	}
	closeAll = func() error {
		cluster.Close()
		return nil
	}
	producer, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		return nil, nil, errors.Join(err, closeAll())
	}
	defer producer.Close()

	records := make([]*kgo.Record, n)
	value := payload(recordBytes)
	for i := range records {
		records[i] = &kgo.Record{Topic: mqTopic, Partition: int32(i % sinkPartitions), Value: value}
	}
	if err := producer.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return nil, nil, errors.Join(err, closeAll())
	}
	return func() error { return pollAll(ctx, cluster.ListenAddrs(), store, n) }, closeAll, nil
}

// pollAll is the loop of a lone member that starts with an empty database, and so needs no callbacks.
func pollAll(ctx context.Context, seeds []string, store sinkStore, n int) error {
	consumer, err := kgo.NewClient(kgo.SeedBrokers(seeds...), kgo.ConsumerGroup("sink"), kgo.ConsumeTopics(mqTopic))
	if err != nil {
		return err
	}
	defer consumer.Close()

	var positions [sinkPartitions]string
	for n > 0 && err == nil {
		fetches := consumer.PollRecords(ctx, sinkBatchMax)
		err = fetches.Err()
		fetches.EachPartition(func(p kgo.FetchTopicPartition) {
			if err != nil || len(p.Records) == 0 {
				return
			}
			values := make([][]byte, len(p.Records))
			for i, r := range p.Records {
				values[i] = r.Value
			}
			next := strconv.FormatInt(p.Records[len(values)-1].Offset+1, 10)
			err = store.commit(ctx, mq.PositionUpdate{Key: fmt.Sprint(p.Partition), Old: positions[p.Partition], New: next}, values)
			positions[p.Partition] = next
			n -= len(values)
		})
	}
	return err
}

// positionsOnly drops the values.
type positionsOnly struct{ sync.Map }

func (s *positionsOnly) position(_ context.Context, key string) (string, error) {
	stored, _ := s.Load(key)
	position, _ := stored.(string)
	return position, nil
}

func (s *positionsOnly) commit(_ context.Context, update mq.PositionUpdate, _ [][]byte) error {
	s.Store(update.Key, update.New)
	return nil
}

func (*positionsOnly) Close() error { return nil }

// sqliteStore syncs each commit, and has a row for each record.
type sqliteStore struct{ *sql.DB }

func openSQLiteStore(dir string) (sinkStore, error) {
	db, err := sql.Open("sqlite", "file:"+filepath.Join(dir, "sink.db")+"?_pragma=journal_mode(WAL)&_pragma=synchronous(FULL)")
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1) // SQLite has one writer at a time
	if _, err := db.Exec("CREATE TABLE records (value BLOB); CREATE TABLE positions (key TEXT PRIMARY KEY, position TEXT)"); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return sqliteStore{db}, nil
}

func (s sqliteStore) position(ctx context.Context, key string) (position string, err error) {
	err = s.QueryRowContext(ctx, "SELECT coalesce(max(position), '') FROM positions WHERE key = ?", key).Scan(&position)
	return position, err
}

func (s sqliteStore) commit(ctx context.Context, update mq.PositionUpdate, values [][]byte) error {
	tx, err := s.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	insert, err := tx.Prepare("INSERT INTO records VALUES (?)")
	if err != nil {
		return err
	}
	for _, value := range values {
		if _, err := insert.Exec(value); err != nil {
			return err
		}
	}

	if _, err := tx.Exec("INSERT INTO positions VALUES (?, '') ON CONFLICT DO NOTHING", update.Key); err != nil {
		return err
	}
	result, err := tx.Exec("UPDATE positions SET position = ? WHERE key = ? AND position = ?", update.New, update.Key, update.Old)
	if err != nil {
		return err
	}
	if rows, err := result.RowsAffected(); rows != 1 {
		return errors.Join(errors.New("the database holds another position"), err)
	}
	return tx.Commit()
}
