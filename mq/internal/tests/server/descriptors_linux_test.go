//go:build integration

package server_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

const fewDescriptors = 256

// A process with few descriptors runs a cluster, and gets more idle connections than it has descriptors. It can still
// open files, and a broker that restarts reaches its ensemble and its peers. It reports each step on a line.
func TestIdleConnectionsLeaveDescriptors(t *testing.T) {
	if dir := os.Getenv("FEW_DESCRIPTORS_DIR"); dir != "" {
		runWithFewDescriptors(t, dir)
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestIdleConnectionsLeaveDescriptors$")
	cmd.Env = append(os.Environ(), "FEW_DESCRIPTORS_DIR="+t.TempDir())
	flooded, err := cmd.StdinPipe()
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	out := bufio.NewReader(stdout)
	line, _ := out.ReadString('\n')
	if addrs, ok := strings.CutPrefix(line, "listening "); ok {
		for addr := range strings.FieldsSeq(addrs) {
			for range fewDescriptors + 20 {
				conn, err := net.Dial("tcp", addr)
				require.NoError(t, err)
				defer conn.Close()
			}
		}
	}
	require.NoError(t, flooded.Close())
	rest, _ := io.ReadAll(out)
	require.NoError(t, cmd.Wait(), "%s%s", line, rest)
}

func runWithFewDescriptors(t *testing.T, dir string) {
	require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: fewDescriptors, Max: fewDescriptors}))
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	network := &struct {
		net.Dialer
		net.ListenConfig
	}{}
	c := harness.StartCluster(ctx, t, mq.ClusterConfig{
		Brokers: 2, Servers: 1, DataDir: dir, Network: network, Broker: mq.Config{ZookeeperSessionTimeout: 30 * time.Second},
	})
	client, err := c.Connect(ctx)
	require.NoError(t, err)
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Assignment: [][]int32{{1, 2}}}))
	p, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t"}))
	session, err := zk.Connect(ctx, c.Ensemble().ClientConfig())
	require.NoError(t, err)
	defer session.Close()
	require.NoError(t, c.Stop(ctx, 2))

	fmt.Println("listening", c.Broker(1).Addr(), c.Ensemble().Addrs()[0])
	_, _ = io.Copy(io.Discard, os.Stdin)
	_, err = mq.Connect(ctx, mq.ClientConfig{Seeds: []string{c.Broker(1).Addr()}}) // the flood was accepted before it
	if err != nil {
		require.ErrorContains(t, err, "the broker has reached max.connections")
	}
	for range fewDescriptors / 8 {
		f, err := os.Open(dir)
		require.NoError(t, err, "the host program has its share")
		defer f.Close()
	}
	_, err = session.Create(ctx, "/alive", nil, zk.Persistent)
	require.NoError(t, err)
	require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t"}))
	require.NoError(t, c.Restart(ctx, 2))
	testwait.Until(t, "the restarted broker has fetched from its leader", func() bool { return len(c.InSync("t", 0)) == 2 })

	requireLeakIsReported(t, c)
}

func requireLeakIsReported(t *testing.T, c *mq.Cluster) {
	reported := func() bool { return strings.Contains(fmt.Sprint(c.HealthDetails()), "run out of file descriptors") }
	require.False(t, reported())
	var leaked []*os.File
	testwait.Until(t, "HealthDetails reports the leak", func() bool {
		for f, err := os.Open(os.DevNull); err == nil; f, err = os.Open(os.DevNull) {
			leaked = append(leaked, f)
		}
		return reported()
	})

	for _, f := range leaked {
		require.NoError(t, f.Close())
	}
	require.False(t, reported())
}
