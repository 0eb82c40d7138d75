//go:build integration && unix

package daemon_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// answers waits until a route of the process's -metrics responds with status, and returns the body.
func (p *process) answers(t *testing.T, route string, status int) string {
	var body []byte
	require.Eventually(t, func() bool {
		at := regexp.MustCompile(`what=metrics address=(\S+)\n`).FindStringSubmatch(p.log.String())
		if at == nil {
			return false
		}
		resp, err := http.Get("http://" + at[1] + route)
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		body, err = io.ReadAll(resp.Body)
		return err == nil && resp.StatusCode == status
	}, time.Minute, 20*time.Millisecond, "%s: %s\n%s", route, &body, p.log)
	return string(body)
}

func TestMetricsFlag(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"up", "-servers", "1", "-brokers", "2", "-zk-port", "0", "-kafka-port", "0"}, {"broker", "-config", brokerFile(t, "")}} {
		p := startProcess(t, append(args, "-metrics", "0")...)
		require.Equal(t, "ok\nok\n", p.answers(t, "/ready", http.StatusOK)+p.answers(t, "/health", http.StatusOK))
		require.Contains(t, p.answers(t, "/metrics?scope=cluster", http.StatusOK), "\nkafka_brokers ")
		require.Equal(t, 2, command.Run(t.Context(), append(args, "-metrics", "localhost"), io.Discard, io.Discard))
	}
}

// Under load one node becomes three, the first is killed and comes back, and the second is killed and replaced by an
// empty one.
func TestNodeProcesses(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("takes several seconds")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	ca, ports, hosts := testcert.New(t.TempDir()), testport.Free(t, 9), []string{}
	keys, settings := ca.Issue("node", "127.0.0.1"), writeProperties(t, "zookeeper.session.timeout.ms=1500\n")
	for i := range 3 {
		hosts = append(hosts, fmt.Sprintf("127.0.0.1:%d:%d:%d", ports[i], ports[3+i], ports[6+i]))
	}
	start := func(id int, dir string, hosts []string) *process {
		return startProcess(t, "node", "-id", fmt.Sprint(id), "-hosts", strings.Join(hosts, ","), "-data", dir, "-metrics", "0",
			"-tls-cert", keys, "-tls-ca", ca.File, "-kafka-config", settings)
	}
	dir := t.TempDir()
	first := start(1, dir, hosts[:1])
	secure, err := mq.TLSStores{KeyStore: keys, TrustStore: ca.File}.Load()
	require.NoError(t, err)
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: []string{first.kafka(t).kafka}, TLS: secure})
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
	committed := map[mq.TopicPartition]mq.CommittedOffset{{Topic: "t"}: {Offset: 1, LeaderEpoch: -1, Metadata: "from the first day"}}
	require.NoError(t, client.CommitOffsets(ctx, "g", committed))
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	var sent atomic.Int64
	var stop atomic.Bool
	ended := make(chan error, 1)
	go func() {
		var err error
		for ; err == nil && !stop.Load(); sent.Add(1) {
			err = producer.SendSync(ctx, &mq.Record{Topic: "t", Value: fmt.Append(nil, sent.Load())})
		}
		ended <- err
	}()
	kill := func(p *process) {
		p.end(t, syscall.SIGKILL)
		want := sent.Load() + 20
		require.Eventually(t, func() bool { return sent.Load() > want || len(ended) > 0 }, time.Minute, 10*time.Millisecond)
		if len(ended) > 0 {
			t.Fatalf("the producer failed: %v", <-ended)
		}
	}

	second := start(2, t.TempDir(), hosts)
	testwait.Until(t, "the second node has joined", func() bool {
		return strings.Contains(second.answers(t, "/serving", http.StatusServiceUnavailable), "its vote")
	})
	first.answers(t, "/serving", http.StatusOK)
	third := start(3, t.TempDir(), hosts)
	third.answers(t, "/ready", http.StatusOK)
	require.Contains(t, third.answers(t, "/metrics/zookeeper", http.StatusOK), "znode_count")
	kill(first)
	first = start(1, dir, hosts)
	first.answers(t, "/ready", http.StatusOK)
	kill(second)
	start(2, t.TempDir(), hosts).answers(t, "/ready", http.StatusOK)
	require.Zero(t, first.end(t, syscall.SIGTERM))
	require.Equal(t, 1, strings.Count(first.log.String(), `"recovered after an unclean shutdown" broker=1 topic=t `))
	for _, port := range []int{ports[0], ports[3], ports[6]} {
		require.Regexp(t, fmt.Sprintf("msg=listening .*address=127.0.0.1:%d", port), first.log.String())
	}
	stop.Store(true)
	require.NoError(t, <-ended)

	found, err := client.CommittedOffsets(ctx, "g")
	require.NoError(t, err)
	require.Equal(t, committed, found)
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"t"}})
	require.NoError(t, err)
	read := int64(0)
	for r, err := range consumer.Records(ctx) {
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(read), string(r.Value))
		read++
		if read == sent.Load() {
			break
		}
	}
	require.Equal(t, sent.Load(), read)
	for data, code := range map[string]int{dir: 0, t.TempDir(): 1} {
		require.Equal(t, code, command.Run(ctx, []string{"node", "-id", "1", "-hosts", hosts[0], "-data", data, "-survivor"}, io.Discard, io.Discard))
	}
	t.Logf("%d records; the first node after its kill:\n%s", read, first.log)
}
