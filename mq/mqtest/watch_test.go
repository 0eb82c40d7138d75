package mqtest_test

import (
	"fmt"
	"io"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// overheard is a test whose output and errors are kept.
type overheard struct {
	*testing.T
	output, said strings.Builder
	failed       bool
}

func (o *overheard) Output() io.Writer               { return &o.output }
func (o *overheard) Logf(format string, args ...any) { fmt.Fprintf(&o.said, format+"\n", args...) }

func (o *overheard) Errorf(format string, args ...any) {
	o.Logf("error: "+format, args...)
	o.failed = true
}

func (o *overheard) Fatalf(format string, args ...any) { o.Errorf(format, args...); runtime.Goexit() }
func (o *overheard) Fatal(args ...any)                 { o.Fatalf("%s", fmt.Sprint(args...)) }
func (o *overheard) Failed() bool                      { return o.failed }

func overhear(t *testing.T, fn func(t *overheard)) (output, said string) {
	var o overheard
	synctest.Test(t, func(t *testing.T) {
		o.T = t
		var ended sync.WaitGroup
		ended.Go(func() { fn(&o) }) // Fatalf ends only this goroutine
		ended.Wait()
	})
	return o.output.String(), o.said.String()
}

func TestLogOfAKill(t *testing.T) {
	output, said := overhear(t, func(t *overheard) {
		c := mqtest.Start(t)
		client := c.Connect()
		require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "orders", Partitions: 5}))
		p, err := client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		for i := range 20 {
			require.NoError(t, p.SendSync(t.Context(), &mq.Record{Topic: "orders", Key: []byte{byte(i)}}))
		}
		c.Stop(1)
		c.Restart(1)
		c.Kill(2)
		c.Restart(2)
		t.failed = true
	})
	require.Empty(t, said)
	require.Contains(t, output, "msg=listening broker=3 listener=PLAINTEXT address=mq-3:9092")
	require.Equal(t, 1, strings.Count(output, "recovered"), output)
	require.Contains(t, output, "broker=2 topic=orders partitions=5 offsets=20\n")
	_, sinceElection, _ := strings.Cut(output, " broker=") // the ensemble's first one may last long enough for a warning
	require.NotRegexp(t, "level=(WARN|ERROR)", sinceElection)
}

func TestLogBeforeATimeout(t *testing.T) {
	var during, after strings.Builder
	overhear(t, func(t *overheard) {
		mqtest.Start(t, single)
		testwatch.PrintRunning(&during)
	})
	testwatch.PrintRunning(&after)
	require.Regexp(t, "(?s)TestLogBeforeATimeout is about to time out.*msg=listening", during.String())
	require.NotContains(t, after.String(), t.Name())
}

func TestForgottenCluster(t *testing.T) {
	_, said := overhear(t, func(t *overheard) {
		mqtest.CheckClosed(t)
		mqtest.Start(t)
		closed, err := mq.StartCluster(t.Context(), mq.ClusterConfig{})
		require.NoError(t, err)
		defer closed.Close()
		_, err = mq.StartCluster(t.Context(), mq.ClusterConfig{})
		require.NoError(t, err)
		_, err = mq.StartNode(t.Context(), mq.NodeConfig{ID: 1, Hosts: []string{"a"}, Network: zk.NewMemoryNetwork()})
		require.NoError(t, err)
	})
	require.Regexp(t, `^error: the node started at \S*watch_test.go:\d+ was not closed\nerror: the cluster started .*\n$`, said)
}

// Start only names it: it may be one that later tests share.
func TestForgottenEnsemble(t *testing.T) {
	output, said := overhear(t, func(t *overheard) {
		var e *zk.Ensemble
		t.Cleanup(func() { require.NoError(t, e.Health()); _ = e.Close() })
		zktest.Start(t, zk.EnsembleConfig{Servers: 1}) // the first election of several may last long enough for a warning
		e, _ = zk.StartEnsemble(t.Context(), zk.EnsembleConfig{})
	})
	require.Regexp(t, `^the servers logged \d+ lines, which a failing test prints\n$`, output)
	require.Regexp(t, `^the ensemble started at \S*watch_test.go:\d+ was not closed\n$`, said)
	_, said = overhear(t, func(t *overheard) {
		zktest.CheckClosed(t)
		_, _ = zk.StartEnsemble(t.Context(), zk.EnsembleConfig{})
	})
	require.Contains(t, said, "error: the ensemble started at")
}
