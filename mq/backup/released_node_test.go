package backup_test

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// Each of the nodeArchives has the directory of a node: address, with the secret that the node has made for itself.
// Since 732397c3 its ZooKeeper log has epoch marks.
var nodeArchives = []string{
	"node-7e23e7a3.zip", "node-732397c3.zip", "node-8a06a971.zip", "node-9f500910.zip",
	"node-1c5f01bd.zip", "node-d6db5714.zip", "node-342e7990.zip", "node-e1aba2bd.zip",
	"node-8f3778ef.zip", "node-1f4a2d01.zip",
}

// archiveNode needs real time and the default ports, since a node of the release listens only on TCP.
func archiveNode(t *testing.T, archive string) {
	dir := t.TempDir()
	address := "node:" + filepath.Join(dir, "data")
	first := must(mq.Open(t.Context(), address))(t) // only the leaders after the first write an epoch mark
	require.NoError(t, first.Shutdown(t.Context()))

	bus := must(mq.Open(t.Context(), address))(t)
	forever := map[string]string{"retention.ms": "-1"}
	require.NoError(t, bus.CreateTopic(t.Context(), mq.TopicSpec{Name: "orders", Partitions: 1, Configs: forever}))
	producer := must(bus.NewProducer(mq.ProducerConfig{}))(t)
	require.NoError(t, producer.SendSync(t.Context(), &mq.Record{Topic: "orders", Value: []byte("tea")}))
	require.NoError(t, bus.Shutdown(t.Context()))
	zipDirectory(t, archive, dir)
}

// checkNodeArchive reads the node's record through its port, with a copy of the secret from before the start.
func checkNodeArchive(t *testing.T, archive string) {
	data := filepath.Join(unzip(t, archive), "data")
	secretCopy := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(secretCopy, must(os.ReadFile(filepath.Join(data, "secret")))(t), 0o600))

	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2027, time.January, 9, 0, 0, 0, 0, time.UTC))) // after the latest was written
		cfg := mq.ClientConfig{Network: zk.NewMemoryNetwork()}
		bus := must(mq.OpenWith(t.Context(), "node:"+data+"?network=custom", cfg))(t)
		defer bus.Close()

		outside := must(mq.OpenWith(t.Context(), "kafka://127.0.0.1:9092?secret-file="+secretCopy, cfg))(t)
		defer outside.Close()
		fromStart := map[mq.TopicPartition]int64{{Topic: "orders"}: 0}
		consumer := must(outside.NewConsumer(mq.ConsumerConfig{Partitions: fromStart}))(t)
		for r, err := range consumer.Records(t.Context()) {
			require.NoError(t, err)
			require.Equal(t, "tea", string(r.Value))
			break
		}
	})
}
