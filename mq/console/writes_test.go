package console

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

func TestAFailedWriteOutlastsTheServersTimeouts(t *testing.T) {
	onCluster(t, 3, func(b *bench) {
		spec := mq.TopicSpec{Name: "t", Partitions: 1, Replicas: 3, Configs: map[string]string{"min.insync.replicas": "3"}}
		require.NoError(b, b.client.CreateTopic(b.Context(), spec))
		b.cluster.Kill(b.cluster.Leader("t", 0)%3 + 1)

		network := zk.NewMemoryNetwork()
		server := &http.Server{Handler: b.handler, ReadTimeout: time.Second, WriteTimeout: time.Second}
		go server.Serve(must(network.Listen(b.Context(), "tcp", "ops:80")))
		defer server.Close()
		browser := &http.Client{Transport: &http.Transport{DialContext: network.DialContext}}

		resp, err := browser.Post("http://ann:"+url.PathEscape(password)+"@ops/api/produce", "application/json", strings.NewReader(`{"topic":"t"}`))
		require.NoError(b, err)
		defer resp.Body.Close()
		require.Equal(b, http.StatusBadGateway, resp.StatusCode)
		require.Contains(b, string(must(io.ReadAll(resp.Body))), "NOT_ENOUGH_REPLICAS")
	})
}

func TestARepeatedWriteIsRefused(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.create("t", 1)
		produce := func(key string) int {
			r := request("/api/produce", `{"topic":"t"}`)
			r.Header.Set("Idempotency-Key", key)
			return serve(b.handler, r).Code
		}
		require.Equal(b, http.StatusOK, produce("a"))
		require.Equal(b, http.StatusOK, produce("b"))
		require.Equal(b, http.StatusConflict, produce("a"))
		require.Len(b, b.search("").Records, 2)
	})
}

func TestRecentWritesForgetTheOldest(t *testing.T) {
	var writes recentWrites
	for i := range recentWritesMax + 1 {
		require.NoError(t, writes.admit(fmt.Sprint(i)))
	}
	require.Error(t, writes.admit("1"))
	require.NoError(t, writes.admit("0"))
}

func TestPreviewsChangeNothing(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.call("create", `{"name":"t","partitions":"2","settings":[["cleanup.policy","compact"],["retention.ms","86400000"]]}`, http.StatusOK)
		require.NoError(b, must(b.client.NewQueue(mq.QueueConfig{Name: "q", KeyConcurrency: 4})).Declare(b.Context()))
		b.send(&mq.Record{Topic: "t", Key: []byte("a")}, &mq.Record{Topic: "t", Key: []byte("b")})
		b.commit("g", "t", 1)
		b.watch("groups").until("group/g", `'lag':'1'`)
		b.create("plain", 1)
		require.Equal(b, "604800000", valueOf(must(b.client.DescribeTopicConfigs(b.Context(), "plain")), "retention.ms"))

		for range 2 {
			for fields, want := range map[string]string{
				`"topic":"t","name":"cleanup.policy"`:           `{"current":"compact","fallback":"delete"}`,
				`"topic":"t","name":"retention.ms"`:             `{"current":"86400000","fallback":"604800000"}`,
				`"topic":"t","name":"retention.ms","value":"7"`: `{"current":"86400000"}`,
				`"group":"q","name":"queue.key.concurrency"`:    `{"current":"4","fallback":"0"}`,
			} {
				require.JSONEq(b, want, b.call("setting", `{"preview":true,`+fields+`}`, http.StatusOK))
			}
			require.JSONEq(b, `{"moves":[{"partition":0,"from":"1","to":"2","end":"2"},{"partition":1,"from":"-1","to":"0","end":"0"}]}`,
				b.call("reset", `{"preview":true,"group":"g","topic":"t","to":"latest"}`, http.StatusOK))
			testwait.Sleep(5 * time.Second) // the console polls the group again
		}
	})
}
