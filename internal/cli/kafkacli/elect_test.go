//go:build integration

package kafkacli_test

import (
	"bytes"
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/mq"
)

// A partition whose only replica may have lost records leads again when elect says so.
func TestElect(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	tcp := &struct {
		net.Dialer
		net.ListenConfig
	}{}
	c, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, Network: tcp})
	require.NoError(t, err)
	defer c.Close()
	client, err := c.Connect(ctx)
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 2, Configs: map[string]string{"flush.messages": "1000"}}))
	p, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	for range 20 {
		require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t", Value: []byte("x")}))
	}
	require.NoError(t, p.Close())
	require.NoError(t, c.Kill(1)) // in memory this also loses what was not synced
	require.NoError(t, c.Restart(ctx, 1))
	elect := func(args ...string) (int, string) {
		var out, errs bytes.Buffer
		code := command.Run(ctx, append([]string{"elect", "-server", strings.Join(c.Addrs(), ",")}, args...), &out, &errs)
		return code, out.String() + errs.String()
	}
	code, text := elect("-type", "preferred", "t", "7")
	require.Equal(t, 1, code)
	require.Contains(t, text, "t/7: UNKNOWN_TOPIC_OR_PARTITION")
	code, text = elect("-type", "unclean", "t", "0")
	require.Regexp(t, `^t 0 replica=1 in-sync=true last-epoch=-?\d+ end=\d+\nt 0 leader=1\n$`, text)
	require.Zero(t, code)
	code, text = elect("-type", "unclean", "-all")
	require.Zero(t, code, text)
	code, text = elect("t")
	require.Zero(t, code)
	require.Equal(t, "t 0 leader=1\nt 1 leader=1\n", text)
	for _, args := range [][]string{{}, {"-all", "t"}, {"-type", "any", "t"}, {"t", "x"}} {
		code, text = elect(args...)
		require.Equal(t, 2, code, text)
	}
}

// Before an unclean election elect prints what each replica has, and the best log leads.
func TestElectPrintsTheReplicas(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	tcp := &struct {
		net.Dialer
		net.ListenConfig
	}{}
	broker := mq.Config{Properties: map[string]string{"replica.comparison.timeout.ms": "2000"}}
	c, err := mq.StartCluster(ctx, mq.ClusterConfig{Servers: 1, Network: tcp, Broker: broker})
	require.NoError(t, err)
	defer c.Close()
	client, err := c.Connect(ctx)
	require.NoError(t, err)
	defer client.Close()
	spec := mq.TopicSpec{Name: "t", Assignment: [][]int32{{1, 2, 3}}, Configs: map[string]string{"min.insync.replicas": "1"}}
	require.NoError(t, client.CreateTopic(ctx, spec))
	p, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	for _, id := range c.IDs() { // broker N has N records
		require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t", Value: []byte("x")}))
		require.NoError(t, c.Stop(ctx, id))
	}
	require.NoError(t, c.Restart(ctx, 1))
	require.NoError(t, c.Restart(ctx, 2))
	require.NoError(t, c.Broker(1).Ready(ctx))
	var out, errs bytes.Buffer
	code := command.Run(ctx, []string{"elect", "-server", c.Broker(2).Addr(), "-type", "unclean", "t"}, &out, &errs)
	require.Zero(t, code, errs.String())
	require.Regexp(t, `^t 0 replica=1 in-sync=false last-epoch=0 end=1
t 0 replica=2 in-sync=false last-epoch=1 end=2
t 0 replica=3 in-sync=true unknown=".*BROKER_NOT_AVAILABLE.*"
t 0 leader=2
$`, out.String())
}
