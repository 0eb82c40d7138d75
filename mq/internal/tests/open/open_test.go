//go:build integration

package open_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/internal/testtools/testsecret"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/mq/periodic"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// service opens the addresses of up to three replicas, on free ports of loopback.
type service struct {
	*testing.T
	ctx   context.Context
	dir   string // of the first replica
	ports []int
	log   testlog.Buffer
}

func newService(t *testing.T) *service {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	s := &service{T: t, ctx: ctx, dir: t.TempDir(), ports: testport.Free(t, 9)}
	t.Cleanup(func() {
		cancel()
		if t.Failed() {
			t.Log(s.log.String())
		}
	})
	return s
}

func (s *service) portsOf(id int) string {
	p := s.ports[3*(id-1):]
	return fmt.Sprintf("%d:%d:%d", p[0], p[1], p[2])
}

func (s *service) lone() string { return "node:" + s.dir + "?port=" + s.portsOf(1) }

// three returns the addresses of three replicas. The first has another host than under lone.
func (s *service) three() (addresses []string) {
	file := testsecret.File(s, secret.New())
	for i, dir := range []string{s.dir, s.TempDir(), s.TempDir()} {
		addresses = append(addresses, fmt.Sprintf("node:%s?id=%d&secret-file=%s&hosts=localhost:%s,localhost:%s,localhost:%s",
			dir, i+1, file, s.portsOf(1), s.portsOf(2), s.portsOf(3)))
	}
	return addresses
}

// open opens the addresses at the same time, for the rest of the test.
func (s *service) open(addresses ...string) []*mq.Client {
	s.Helper()
	all := make([]*mq.Client, len(addresses))
	var opening errgroup.Group
	for i, address := range addresses {
		opening.Go(func() (err error) {
			all[i], err = mq.OpenWith(s.ctx, address, mq.ClientConfig{Logger: s.log.Logger()})
			return err
		})
	}
	require.NoError(s, opening.Wait())
	for _, c := range all {
		s.Cleanup(func() { _ = c.Close() })
	}
	return all
}

func (s *service) prices(c *mq.Client) *table.Table[int] {
	prices, err := table.Open(s.ctx, c, table.Config[int]{Topic: "prices"})
	require.NoError(s, err)
	return prices
}

//ci:race
func TestEmbeddedAddressesAreUsedAlike(t *testing.T) {
	s := newService(t)
	for _, address := range []string{"mem:", "file:" + s.dir, s.lone(), "file:" + s.dir} {
		bus := s.open(address)[0]
		s.prices(bus)
		cluster := bus.Embedded()
		require.NoError(t, cluster.Ready(s.ctx))
		require.NoError(t, cluster.Health())
		require.NoError(t, bus.Serving(s.ctx))
		require.Equal(t, []int32{cluster.Leader("prices", 0)}, cluster.InSync("prices", 0))
		page := httptest.NewRecorder()
		cluster.MetricsHandler().ServeHTTP(page, httptest.NewRequest("GET", "/", nil))
		require.Contains(t, page.Body.String(), `broker="1"`)
		gateway, err := mqtt.Start(s.ctx, mqtt.Config{Cluster: cluster, AllowInsecure: true})
		require.NoError(t, err)
		require.NoError(t, gateway.Shutdown(s.ctx))

		session, err := bus.ConnectZookeeper(s.ctx)
		require.NoError(t, err)
		_, err = session.Create(s.ctx, "/config", nil, zk.Ephemeral)
		require.NoError(t, err, "neither the brokers nor the former session hold this znode")
		go func() {
			<-session.Done()
			_ = session.Close()
		}()

		require.NoError(t, bus.Shutdown(s.ctx))
		require.NoError(t, bus.Err())
		require.ErrorIs(t, cluster.Health(), mq.ErrClosed)
		_, err = bus.ConnectZookeeper(s.ctx)
		require.ErrorIs(t, err, zk.ErrClosed)
	}
}

func TestForgottenSessionLeavesShutdownItsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus, err := mq.Open(t.Context(), "mem:")
		require.NoError(t, err)
		defer bus.Close()
		session, err := bus.ConnectZookeeper(t.Context())
		require.NoError(t, err)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.NoError(t, bus.Shutdown(ctx))
		require.ErrorIs(t, session.Err(), zk.ErrClosed)
	})
}

func TestEachPortNeedsTheSecret(t *testing.T) {
	s := newService(t)
	bus := s.open(s.lone())[0]
	_, err := mq.Open(s.ctx, "node:"+t.TempDir()+"?port="+s.portsOf(1))
	require.ErrorContains(t, err, "write port=")

	ownFile := filepath.Join(s.dir, "secret")
	own, err := os.ReadFile(ownFile)
	require.NoError(t, err)
	remote := fmt.Sprintf("kafka://localhost:%d?secret-file=", s.ports[0])
	worker := s.open(remote + ownFile)[0]
	require.NoError(t, worker.Serving(s.ctx))
	var file bytes.Buffer
	_, err = backup.Write(s.ctx, worker, &file, backup.Config{})
	require.NoError(t, err)
	require.ErrorIs(t, recipes.NewLeaderSelector(worker.ConnectZookeeper, "/leader").Run(s.ctx, lead), errors.ErrUnsupported)
	require.NoError(t, worker.Close())
	require.NoError(t, bus.Shutdown(s.ctx))

	current := secret.New()
	s.open(s.lone() + "&secret-file=" + testsecret.File(t, current))
	for _, port := range s.ports[:3] {
		logged := s.log.Count("the secrets differ")
		testsecret.CheckClosed(t, fmt.Sprint("127.0.0.1:", port), current, string(own))
		testwait.Until(t, "the refusal is logged", func() bool { return s.log.Count("the secrets differ") > logged })
	}
	for _, withdrawn := range []string{ownFile, testsecret.File(t, string(own), current)} {
		_, err = mq.Open(s.ctx, remote+withdrawn)
		require.ErrorContains(t, err, "the secrets differ")
	}
	require.NotContains(t, s.log.String(), "can join the ensemble")
	require.NotContains(t, s.log.String()+file.String(), string(own[30:60]))
}

func TestOpenGrowsToThreeWithItsData(t *testing.T) {
	for _, from := range []string{"file", "node"} {
		t.Run(from, func(t *testing.T) {
			s := newService(t)
			single := map[string]string{"file": "file:" + s.dir, "node": s.lone()}
			bus := s.open(single[from])[0]
			require.NoError(t, s.prices(bus).Put(s.ctx, "tea", 250))
			require.NoError(t, bus.Shutdown(s.ctx))

			replicas := s.open(s.three()...)
			for _, replica := range replicas {
				require.NoError(t, replica.Embedded().Ready(s.ctx))
			}
			require.NoError(t, replicas[0].Shutdown(s.ctx))
			cents, err := s.prices(replicas[2]).Get("tea")
			require.NoError(t, err)
			require.Equal(t, 250, cents)

			for _, address := range single {
				_, err := mq.Open(s.ctx, address)
				require.ErrorContains(t, err, "hosts=")
			}
		})
	}
}

func lead(leading context.Context, _ *zk.Client, _ *recipes.Grant) error {
	<-leading.Done()
	return nil
}

func lastError[T any](sequence iter.Seq2[T, error]) (last error) {
	for _, err := range sequence {
		last = err
	}
	return last
}

func TestLoopsReturnTheErrorOfTheirNode(t *testing.T) {
	s := newService(t)
	replicas := s.open(s.three()...)
	ctx, bus := s.ctx, replicas[2]
	prices := s.prices(bus)
	jobs, err := bus.NewQueue(mq.JobQueue("jobs"))
	require.NoError(t, err)
	producer, err := bus.NewProducer(mq.ProducerConfig{TransactionalID: "copy"})
	require.NoError(t, err)
	var consumers []*mq.Consumer
	for _, group := range []string{"", "a", "b"} {
		consumer, err := bus.NewConsumer(mq.ConsumerConfig{Group: group, Topics: []string{"prices"}})
		require.NoError(t, err)
		consumers = append(consumers, consumer)
	}

	loops := map[string]func() error{
		"Receive":  func() error { return jobs.Receive(ctx, func(context.Context, *mq.Message) error { return nil }) },
		"Messages": func() error { return lastError(jobs.Messages(ctx)) },
		"Records":  func() error { return lastError(consumers[0].Records(ctx)) },
		"Watch":    func() error { return lastError(prices.Watch(ctx, "")) },
		"periodic": func() error { return periodic.Run(ctx, bus, jobs, periodic.Config{Name: "leap", Cron: "0 3 29 2 *"}) },
		"leader":   func() error { return recipes.NewLeaderSelector(bus.ConnectZookeeper, "/leader").Run(ctx, lead) },
		"Handle": func() error {
			return consumers[1].Handle(ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error { return nil })
		},
		"Process": func() error {
			return producer.Process(ctx, consumers[2], func(*mq.Transaction, *mq.Record) error { return nil })
		},
	}
	ended := make(chan error, len(loops))
	for name, loop := range loops {
		go func() { ended <- fmt.Errorf("%s: %w", name, loop()) }()
	}

	require.NoError(t, replicas[0].RemoveNode(ctx, 3))
	for range loops {
		require.ErrorIs(t, <-ended, mq.ErrNodeRemoved)
	}
	for name, loop := range loops {
		require.ErrorIs(t, loop(), mq.ErrNodeRemoved, "a late call of %s", name)
	}
	require.Regexp(t, "the node in this process has stopped.*removed.*cure=", s.log.String())
}

func TestLostSettingsAreLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		var log testlog.Buffer
		node, err := mq.StartNode(ctx, mq.NodeConfig{ID: 1, Hosts: []string{"a"}, Network: zk.NewMemoryNetwork(), Logger: log.Logger()})
		require.NoError(t, err)
		defer node.Close()
		bus, err := node.Connect(ctx)
		require.NoError(t, err)
		session, err := zk.Connect(ctx, node.ZookeeperConfig())
		require.NoError(t, err)
		defer session.Close()

		forever := map[string]string{"retention.ms": "-1"}
		for _, name := range []string{"jobs", "deleted"} {
			require.NoError(t, bus.CreateTopic(ctx, mq.TopicSpec{Name: name, Configs: forever}))
		}
		require.NoError(t, bus.DeleteTopics(ctx, "deleted"))
		require.NoError(t, session.DeleteAll(ctx, "/config"))
		testwait.Sleep(time.Minute)
		require.Equal(t, 1, log.Count("has lost its settings"))
		require.Regexp(t, `level=ERROR .*topic=jobs .*retention.ms:-1`, log.String())

		require.NoError(t, bus.AlterTopicConfigs(ctx, "jobs", mq.ConfigChange{Name: "retention.ms", Value: "-1"}), "the line's cure")
		require.NoError(t, bus.CreateTopic(ctx, mq.TopicSpec{Name: "later", Configs: forever}))
	})
}
