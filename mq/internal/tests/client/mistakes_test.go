//go:build integration

package client_test

import (
	"context"
	"crypto/fips140"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/keystore"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// These tests make the ordinary mistakes of a host program.

func TestEndedContextWritesNothing(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		producer := harness.Must(t.Client.NewProducer(mq.ProducerConfig{}))
		transactional := t.Transactional("id")
		seats := harness.Must(table.Open(t.Ctx, t.Client, table.Config[string]{Topic: "seats"}))
		defer seats.Close()
		writes := map[string]func(context.Context) error{
			"Queue.Send": func(ctx context.Context) error { return q.Send(ctx, &mq.Message{}) },
			"SendSync":   func(ctx context.Context) error { return producer.SendSync(ctx, &mq.Record{Topic: "orders"}) },
			"Put":        func(ctx context.Context) error { return seats.Put(ctx, "a", "ann") },
			"Delete":     func(ctx context.Context) error { return seats.Delete(ctx, "a") },
			"Transact": func(ctx context.Context) error {
				return transactional.Transact(ctx, func(tx *mq.Transaction) error {
					require.NoError(t, ctx.Err(), "the record would race with the abort")
					return tx.Send(&mq.Record{Topic: "orders"})
				})
			},
		}
		require.NoError(t, q.Send(t.Ctx, &mq.Message{}))
		for _, write := range writes { // so that none has to wait for metadata
			require.NoError(t, write(t.Ctx))
		}
		writes["Request"] = func(ctx context.Context) error {
			_, err := t.Client.Request(ctx, "orders", &mq.Message{})
			return err
		}
		brief, cancel := context.WithTimeout(t.Ctx, time.Second)
		defer cancel()
		require.ErrorIs(t, writes["Request"](brief), context.DeadlineExceeded)

		count := func() int { return len(t.Records("orders")) + len(t.Records("seats")) }
		before := count()
		ended, end := context.WithCancel(t.Ctx)
		end()
		for name, write := range writes {
			err := write(ended)
			require.ErrorIs(t, err, context.Canceled, name)
			require.NotErrorIs(t, err, mq.ErrUnknownOutcome, name)
			require.Equal(t, before, count(), name)
		}

		require.NoError(t, producer.Send(ended, &mq.Record{Topic: "orders"}, nil))
		require.Equal(t, before+1, count())
	})
}

// statusError panics in Error if it is nil, and causeError in Unwrap.
type (
	statusError struct{ status int }
	causeError  struct{ cause error }
)

func (e *statusError) Error() string { return fmt.Sprint("status ", e.status) }
func (e *causeError) Error() string  { return "failed" }
func (e *causeError) Unwrap() error  { return e.cause }

func TestNilPointerAsErrorIsAFailure(t *testing.T) {
	for name, result := range map[string]error{
		"plain":    (*statusError)(nil),
		"wrapped":  fmt.Errorf("mail: %w", (*causeError)(nil)),
		"rejected": mq.Reject((*statusError)(nil)),
	} {
		t.Run(name, func(t *testing.T) {
			const says = "not a nil pointer"
			harness.WithQueues(t, 1, func(t *harness.QueueTest) {
				q := t.Queue(mq.QueueConfig{DeadLetters: "dead", DeliveriesMax: 2})
				require.NoError(t, q.Send(t.Ctx, &mq.Message{}))
				for m, err := range q.Messages(t.Ctx) {
					require.NoError(t, err)
					require.NoError(t, m.Settle(t.Ctx, result))
					break
				}
				require.NoError(t, q.Send(t.Ctx, &mq.Message{}))
				t.Receive(q, 5*time.Second, func(context.Context, *mq.Message) error { return result })
				letters := t.Records("dead")
				require.Len(t, letters, 2)
				require.Contains(t, harness.HeaderText(letters[1], "__dlq.errors.reason"), says)

				consumer := harness.Must(t.Client.NewConsumer(mq.ConsumerConfig{Topics: []string{"orders"}}))
				err := consumer.Handle(t.Ctx, mq.HandleConfig{DeliveriesMax: 1}, func(context.Context, *mq.Record) error { return result })
				require.ErrorContains(t, err, says)
				require.ErrorContains(t, t.Transactional("id").Transact(t.Ctx, func(*mq.Transaction) error { return result }), says)
			})
		})
	}
}

func TestDelayThatHasPassedMeansNow(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("late"), Delay: -time.Hour}, &mq.Message{Value: []byte("early"), Delay: time.Hour}))
		require.Equal(t, []string{"late/1"}, t.Receive(q, time.Second, nil))
	})
}

func TestDeletedLockAdmitsNoSecondWriter(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		dir := t.TempDir()
		harness.OpenBus(ctx, t, "file:"+dir)
		for _, pattern := range []string{"*/lock", "*/*/LOCK"} {
			for _, name := range harness.Must(filepath.Glob(filepath.Join(dir, pattern))) {
				_ = os.Remove(name) // Windows refuses
			}
		}
		_, err := mq.Open(ctx, "file:"+dir)
		require.ErrorIs(t, err, vfs.ErrLocked)
		require.ErrorContains(t, err, "stop the process")
		_, err = mq.RepairDataDir(ctx, dir, true)
		require.ErrorIs(t, err, vfs.ErrLocked)
	})
}

func TestMistypedDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		for address, meant := range map[string]string{
			"file: /data": "file:/data", `file:"/data"`: "file:/data", "file:data # the volume": "file:data", "file::memory:": "mem:",
			"file:file:/data": "file:/data", "node: 'data'?port=1": "node:data",
		} {
			_, err := mq.Open(ctx, address)
			require.ErrorContains(t, err, "write "+meant+",", address)
			_, err = zk.Open(ctx, address)
			require.ErrorContains(t, err, "write "+meant+",", address)
		}
		require.Empty(t, harness.Must(os.ReadDir(".")))

		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data #1"})
		require.NoError(t, cluster.Shutdown(ctx))
		_, log := harness.OpenBus(ctx, t, "file:data #1")
		require.Equal(t, 1, log.Count("looks mistyped"))
	})
}

func TestLaterDefaultLoggerGetsWarnings(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		client := harness.Must(mq.Open(ctx, "mem:"))
		defer client.Close()
		log := testlog.Default(t)

		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		q := harness.JobQueueWith(ctx, t, client, "mail", "a")
		require.NoError(t, q.Receive(ctx, func(context.Context, *mq.Message) error { panic("no template") }))
		require.Regexp(t, `level=ERROR msg="a handler has panicked".*no template`, log.String())
	})
}

func TestStrictFIPSCausesNoPanic(t *testing.T) {
	if !fips140.Enforced() { // only a new process can enter that mode
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "GODEBUG=fips140=only")
		out, err := child.CombinedOutput()
		require.NoError(t, err, string(out))
		return
	}

	for _, name := range harness.Must(filepath.Glob("../../../../internal/security/keystore/testdata/*")) {
		require.NotPanics(t, func() { _, _ = keystore.Read(harness.Must(os.ReadFile(name)), "any password") }, name)
	}
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		node, err := mq.StartNode(ctx, mq.NodeConfig{ID: 1, Hosts: []string{"a"}, Network: zk.NewMemoryNetwork(), FS: vfs.NewMem(), DataDir: "data"})
		require.NoError(t, err)
		defer node.Close()
		require.NoError(t, node.Ready(ctx))

		connector := harness.Must(zk.Open(ctx, "mem:"))
		defer connector.Close()
		session := harness.Must(connector.Connect(ctx))
		_, err = session.SetACL(ctx, "/", zk.AnyVersion, zk.DigestACL(zk.PermAll, "ann", "example"))
		require.ErrorIs(t, err, zk.ErrInvalidACL)
		require.ErrorIs(t, session.AddAuth(ctx, zk.DigestAuth("ann", "example")), zk.ErrAuthFailed)

		for _, server := range []zk.Config{{SASLUsers: map[string]string{"ann": "example"}}, {PeerSecret: []byte("short")}} {
			_, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 3, Server: server})
			require.ErrorContains(t, err, "fips140=only")
		}
	})
}
