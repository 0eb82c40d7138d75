//go:build integration

package server_test

import (
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

var seriesPattern = regexp.MustCompile(`^(([a-z_]+)(?:\{(?:,?[a-z]+="(?:[^"\\\n]|\\[\\"n])*")+\})?) (\S+)\n$`)

// scrape returns the series of a page, each of which is there once and with its family.
func scrape(t *testing.T, h http.Handler, query string) map[string]float64 {
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/metrics"+query, nil)
	r.Header.Set("Accept-Encoding", "deflate, gzip")
	h.ServeHTTP(w, r)
	body, err := gzip.NewReader(w.Body)
	require.NoError(t, err)
	text, err := io.ReadAll(body)
	require.NoError(t, err)
	series, family := map[string]float64{}, ""
	for line := range strings.Lines(string(text)) {
		if line[0] == '#' {
			family = strings.Fields(line)[2]
			continue
		}
		m := seriesPattern.FindStringSubmatch(line)
		require.NotNil(t, m, line)
		_, twice := series[m[1]]
		require.False(t, twice || m[2] != family, line)
		series[m[1]], err = strconv.ParseFloat(m[3], 64)
		require.NoError(t, err)
	}
	return series
}

func TestMetrics(t *testing.T) {
	harness.WithQueues(t, 3, func(q *harness.QueueTest) {
		t, ctx, c := q.T, q.Ctx, q.Cluster
		controller := c.Broker(c.Controller())
		other := c.Broker(controller.ID()%3 + 1)
		require.NoError(t, q.Client.CreateTopic(ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{other.ID()}}}))
		queue := q.Queue(mq.QueueConfig{})
		require.NoError(t, queue.Send(ctx, harness.Numbered(3)...))
		require.Len(t, q.Receive(queue, harness.LockDuration, nil), 3)
		require.NoError(t, queue.Send(ctx, harness.Numbered(7)...))
		for _, group := range []string{"a\"} 1\n\\", "\xff", "\xfe"} {
			require.NoError(t, q.Client.CommitOffsets(ctx, group, map[mq.TopicPartition]mq.CommittedOffset{{Topic: "orders", Partition: 0}: {Offset: 4}}))
		}
		for group, protocol := range map[string]mq.GroupProtocol{"old": mq.GroupProtocolClassic, "new": mq.GroupProtocolConsumer} {
			k, err := q.Client.NewConsumer(mq.ConsumerConfig{Group: group, GroupProtocol: protocol, Topics: []string{"orders"}})
			require.NoError(t, err)
			harness.Take(t, k, 2)
			require.NoError(t, k.Commit(ctx))
		}
		const orders = `topic="orders",partition="0"}`
		whole := map[string]float64{
			`kafka_brokers`: 3,
			`kafka_broker_info{address="mq-2:9092",id="2"}`:                      1,
			`kafka_topic_partition_current_offset{` + orders:                     10,
			`kafka_consumergroup_lag{consumergroup="a\"} 1\n\\",` + orders:       6,
			`kafka_consumergroup_lag{consumergroup="\"\\xff\"",` + orders:        6,
			`kafka_consumergroup_lag_sum{consumergroup="new",topic="orders"}`:    8,
			`kafka_consumergroup_members{consumergroup="old"}`:                   1,
			`kafka_consumergroup_members{consumergroup="new"}`:                   1,
			`vivarium_sharegroup_lag{sharegroup="mail:eu",` + orders:             7,
			fmt.Sprintf(`vivarium_cluster_scrape_complete{id="%d"}`, other.ID()): 1,
		}
		require.Subset(t, scrape(t, controller.MetricsHandler(), ""), whole)
		require.Subset(t, scrape(t, other.MetricsHandler(), "?scope=cluster"), whole)
		require.NotContains(t, scrape(t, controller.MetricsHandler(), "?scope=broker"), "kafka_brokers")
		own := scrape(t, other.MetricsHandler(), "")
		require.NotContains(t, own, "kafka_brokers")
		require.Subset(t, own, map[string]float64{
			`kafka_server_brokertopicmetrics_messagesin_total{topic="orders"}`: 10, `kafka_log_log_logendoffset{` + orders: 10,
			`kafka_controller_kafkacontroller_activecontrollercount`: 0, `vivarium_broker_healthy`: 1, `vivarium_compaction_failures_total`: 0,
		})
		require.Positive(t, own[`kafka_server_brokertopicmetrics_bytesout_total{topic="orders"}`])
		whole[fmt.Sprintf(`kafka_controller_kafkacontroller_activecontrollercount{broker="%d"}`, controller.ID())] = 1
		require.Subset(t, scrape(t, c.MetricsHandler(), ""), whole)

		// A lag that cannot be known is missing, not 0.
		c.Network().(*zk.MemoryNetwork).Partition(fmt.Sprint("mq-", controller.ID()), fmt.Sprint("mq-", other.ID()))
		partial := scrape(t, controller.MetricsHandler(), "")
		require.Subset(t, partial, map[string]float64{fmt.Sprintf(`vivarium_cluster_scrape_complete{id="%d"}`, other.ID()): 0})
		require.NotContains(t, fmt.Sprint(partial), "kafka_consumergroup_lag")
		require.NoError(t, c.Kill(other.ID()))
		testwait.Until(t, "offline", func() bool { return controller.Stats().OfflinePartitions == 1 })
		require.HTTPStatusCode(t, other.MetricsHandler().ServeHTTP, http.MethodGet, "/", nil, http.StatusServiceUnavailable)
		require.HTTPStatusCode(t, c.MetricsHandler().ServeHTTP, http.MethodPost, "/", nil, http.StatusMethodNotAllowed)
	})
}

// The sum over the brokers counts each outcome once, and falls neither when leaders move nor at a purge.
func TestMetricsCountJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), mqtest.Start(t)
		c.CreateTopic("mail", 3)
		queue, err := c.Connect().NewQueue(queueseam.Bare(mq.QueueConfig{Name: "mail", Topic: "mail", DeliveriesMax: 2, RetryBackoff: time.Millisecond}))
		require.NoError(t, err)
		require.NoError(t, queue.Declare(ctx))
		totals := func() map[string]float64 {
			sums := map[string]float64{}
			for series, n := range scrape(t, c.MetricsHandler(), "?scope=broker") {
				name, labels, _ := strings.Cut(strings.TrimPrefix(series, "vivarium_queue_messages_"), "_total{")
				if strings.Contains(labels, `queue="mail"`) {
					sums[name] += n
				}
			}
			return sums
		}

		for round := range 3 {
			receiving, stop := context.WithCancel(ctx)
			done := make(chan error)
			go func() {
				done <- queue.Receive(receiving, func(_ context.Context, m *mq.Message) error {
					if m.Subject == "never" || (m.Subject == "second try" && m.Deliveries == 1) {
						return errors.New("no")
					}
					return nil
				})
			}()
			testwait.Sleep(10 * time.Second)
			n := float64(round)
			want := map[string]float64{"handled": 20 * n, "failed": 30 * n, "dropped": 10 * n, "duplicate": 0, "coalesced": 0}
			require.Equal(t, want, totals(), "before the first job, too")

			for i := range 30 {
				subject := []string{"first try", "second try", "never"}[i%3]
				require.NoError(t, queue.Send(ctx, &mq.Message{Key: fmt.Append(nil, i), Subject: subject}))
			}
			c.WaitQueueEmpty("mail")
			stop()
			require.NoError(t, <-done)
			if round == 0 {
				c.MoveAllLeaders()
				continue
			}
			_, err = queue.Purge(ctx)
			require.NoError(t, err)
		}
		require.Equal(t, map[string]float64{"handled": 60, "failed": 90, "dropped": 30, "duplicate": 0, "coalesced": 0}, totals())

		_, err = queue.Delete(ctx)
		require.NoError(t, err)
		testwait.Sleep(time.Minute)
		require.Empty(t, totals())
	})
}

func TestMetricsOfASecuredCluster(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(_ context.Context, t *testing.T, s *harness.Secured) {
		require.Contains(t, scrape(t, s.MetricsHandler(), ""), `kafka_topic_partition_current_offset{topic="orders",partition="0"}`)
	})
}

func TestConsumerLag(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
		p, err := client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		harness.ProduceAll(t, p, "t", 10)
		k, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, Isolation: mq.ReadCommitted})
		require.NoError(t, err)
		lags := func(want int64) {
			lag, err := k.Lag(ctx)
			require.NoError(t, err)
			require.Equal(t, map[mq.TopicPartition]int64{{Topic: "t", Partition: 0}: want}, lag)
		}
		harness.Take(t, k, 3)
		lags(7)
		require.NoError(t, harness.TxnProducer(t, client).Transact(ctx, func(tx *mq.Transaction) error {
			require.NoError(t, tx.Send(&mq.Record{Topic: "t"}))
			testwait.Until(t, "written", func() bool { ends, _ := client.ListOffsets(ctx, "t", mq.OffsetLatest); return ends[0].Offset == 11 })
			lags(7)
			_, err := client.DeleteRecords(ctx, "t", map[int32]int64{0: 2})
			require.NoError(t, k.Seek(mq.TopicPartition{Topic: "t", Partition: 0}, mq.OffsetEarliest))
			lags(8)
			return err
		}))
		require.NoError(t, k.Close())
		_, err = k.Lag(ctx)
		require.ErrorIs(t, err, mq.ErrClosed)
	})
}

// BenchmarkScrape reads both sets of series from a broker with 10,000 partitions.
func BenchmarkScrape(b *testing.B) {
	c, err := mq.StartCluster(b.Context(), mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{ZookeeperSessionTimeout: 10 * harness.LockDuration}})
	require.NoError(b, err)
	defer c.Close()
	client, err := c.Connect(b.Context())
	require.NoError(b, err)
	for i := range 10 {
		require.NoError(b, client.CreateTopic(b.Context(), mq.TopicSpec{Name: fmt.Sprint("topic-", i), Partitions: 1000}))
	}
	h := c.Broker(1).MetricsHandler()
	b.ReportAllocs()
	for b.Loop() {
		h.ServeHTTP(&httptest.ResponseRecorder{}, httptest.NewRequest(http.MethodGet, "/", nil))
	}
}

func TestOnlyOneNodeExportsTheClustersSeries(t *testing.T) {
	dir := t.TempDir()
	secret := "vivarium_secret_v1_" + strings.Repeat("5c", 32)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "secret"), []byte(secret), 0o600))
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		cfg := mq.ClientConfig{Network: zk.NewMemoryNetwork(), Logger: slog.New(slog.DiscardHandler)}
		nodes := make([]*mq.Client, 3)
		var opening sync.WaitGroup
		for i := range nodes {
			address := fmt.Sprintf("node:%s/%d?id=%[2]d&hosts=a,b,c&secret-file=%[1]s/secret&network=custom", dir, i+1)
			opening.Go(func() { nodes[i] = harness.Must(mq.OpenWith(ctx, address, cfg)) })
		}
		opening.Wait()

		sum := 0.0
		for i, node := range nodes {
			defer node.Close()
			own := scrape(t, node.Embedded().MetricsHandler(), "")
			sum += own["kafka_brokers"]
			require.Contains(t, own, fmt.Sprintf(`vivarium_broker_healthy{broker="%d"}`, i+1))
			require.Contains(t, scrape(t, node.Embedded().MetricsHandler(), "?scope=cluster"), "kafka_brokers")
		}
		require.EqualValues(t, 3, sum)
	})
}
