package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sys/unix"

	"github.com/vivarium-go/vivarium/internal/bench/replica"
)

// startOurWriter starts three nodes, and franz-go without linger.
func startOurWriter(partitions int, fsync bool, partitioner kgo.Partitioner) func(context.Context, *Env) (*writer, error) {
	return func(ctx context.Context, env *Env) (*writer, error) {
		nodes, err := startCommand(commandOf{rf: 3, partitions: partitions, disk: true, fsync: fsync, nodes: true})(ctx, env)
		if err != nil {
			return nil, err
		}
		client, err := nodes.(*kafka).client(kgo.DefaultProduceTopic(mqTopic), kgo.ProducerLinger(0), kgo.RecordPartitioner(partitioner),
			kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MaxBufferedRecords(50_000))
		if err != nil {
			return nil, errors.Join(err, nodes.Close())
		}
		return &writer{
			write: func(ctx context.Context, value []byte, done func(error)) {
				client.Produce(ctx, &kgo.Record{Value: value}, func(_ *kgo.Record, err error) { done(err) })
			},
			close: func() error {
				client.Close()
				return nodes.Close()
			},
		}, nil
	}
}

// startJetStreamWriter starts three servers, and connects to the stream's leader, as franz-go does to a partition's.
func startJetStreamWriter(ctx context.Context, env *Env) (_ *writer, err error) {
	ps, err := newProcesses(env)
	if err != nil {
		return nil, err
	}
	servers := &service{processes: ps}
	defer func() {
		if err != nil {
			err = errors.Join(err, servers.Close())
		}
	}()
	if err := startNATSReplicas(ctx, env, ps, "-events"); err != nil {
		return nil, err
	}
	if err := servers.dial(ctx); err != nil {
		return nil, err
	}
	if err := await(ctx, servers.findLeader); err != nil {
		return nil, err
	}
	address, err := ps.all[servers.leader].awaitOutput(ctx, `(?m)^ready nats=(\S+)\s`)
	if err != nil {
		return nil, err
	}
	conn, err := nats.Connect(address)
	if err != nil {
		return nil, err
	}
	js, err := jetstream.New(conn)
	if err != nil {
		conn.Close()
		return nil, err
	}

	return &writer{
		write: func(ctx context.Context, value []byte, done func(error)) {
			go func() {
				_, err := js.Publish(ctx, replica.Name, value)
				done(err)
			}()
		},
		close: func() error {
			conn.Close()
			return servers.Close()
		},
	}, nil
}

// fileRecord is a record on its way to three files.
type fileRecord struct {
	value  []byte
	left   atomic.Int32 // files that lack it
	failed failure
	done   func(error)
}

// startThreeFiles acknowledges a record when it is in each of three bare files.
func startThreeFiles(fsync bool) func(context.Context, *Env) (*writer, error) {
	return func(_ context.Context, env *Env) (*writer, error) {
		dir, remove, err := env.TempDir()
		if err != nil {
			return nil, err
		}
		var (
			queues    []chan *fileRecord
			appenders sync.WaitGroup
		)
		closeAll := func() error {
			for _, queue := range queues {
				close(queue)
			}
			appenders.Wait()
			return remove()
		}
		for i := range 3 {
			file, err := os.Create(filepath.Join(dir, fmt.Sprint(i)))
			if err != nil {
				return nil, errors.Join(err, closeAll())
			}
			queue := make(chan *fileRecord, steadyRate)
			queues = append(queues, queue)
			appenders.Go(func() { appendRecords(file, queue, fsync) })
		}

		return &writer{close: closeAll, write: func(_ context.Context, value []byte, done func(error)) {
			r := &fileRecord{value: value, done: done}
			r.left.Store(int32(len(queues)))
			for _, queue := range queues {
				queue <- r
			}
		}}, nil
	}
}

// appendRecords appends the queue's records to a file, which it closes. One write and one sync take all that wait.
func appendRecords(file *os.File, queue <-chan *fileRecord, fsync bool) {
	defer file.Close()
	var data []byte
	for first := range queue {
		records := []*fileRecord{first}
		for range len(queue) {
			records = append(records, <-queue)
		}
		data = data[:0]
		for _, r := range records {
			data = append(data, r.value...)
		}

		_, err := file.Write(data)
		if err == nil && fsync {
			err = unix.Fdatasync(int(file.Fd()))
		}
		for _, r := range records {
			r.failed.note(err)
			if r.left.Add(-1) == 0 {
				r.done(r.failed.err())
			}
		}
	}
}
