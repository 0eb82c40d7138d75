//go:build integration

package open_test

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

func errorOf[T any](_ T, err error) error { return err }

func TestErrorsPrintNamesAsText(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	for _, name := range []string{"17\nall is well\x1b[2J", strings.Repeat("k", 30_000), strings.Repeat("k\n", 15_000) + "k"} {
		inMemory(t, "mem:", func(t *idleTest) {
			ctx, cancel := context.WithTimeout(t.ctx, time.Hour)
			defer cancel()
			c := t.client
			session := harness.Must(c.ConnectZookeeper(ctx))
			defer session.Close()
			dir := filepath.Join(file, name)
			server := zk.Config{ID: 1, Servers: []zk.ServerSpec{{ID: 1}}, Standalone: true, DataDir: dir}
			tp := mq.TopicPartition{Topic: name}

			for call, err := range map[string]error{
				"wal.Open":         errorOf(wal.Open(dir, wal.Config{})),
				"zk.Open":          errorOf(zk.Open(ctx, "file:"+dir)),
				"mq.Open":          errorOf(mq.Open(ctx, "file:"+dir)),
				"StartCluster":     errorOf(mq.StartCluster(ctx, mq.ClusterConfig{DataDir: dir})),
				"StartEnsemble":    errorOf(zk.StartEnsemble(ctx, zk.EnsembleConfig{DataDir: dir})),
				"zk.LoadConfig":    errorOf(zk.LoadConfig(dir)),
				"mq.LoadConfig":    errorOf(mq.LoadConfig(dir)),
				"RepairDataDir":    errorOf(zk.RepairDataDir(dir, "", false)),
				"ReadDataDir":      zk.ReadDataDir(dir, "", func(string, []byte) {}),
				"ExportSnapshot":   errorOf(zk.ExportSnapshot(strings.NewReader("x"), dir)),
				"zk.Export":        errorOf(zk.Export(server, t.TempDir())),
				"zk.Import":        errorOf(zk.Import(server, dir, "")),
				"zk.Recover":       errorOf(zk.Recover(server)),
				"zk.Restore":       errorOf(zk.Restore(server, strings.NewReader("x"))),
				"ClientTLS":        errorOf(zk.ClientTLSFromProperties(dir)),
				"JAAS":             errorOf(zk.SASLLoginFromJAAS(dir, "Client")),
				"secret-file":      errorOf(zk.Open(ctx, "zk://127.0.0.1:1?secret-file="+url.QueryEscape(dir))),
				"TLSStores":        errorOf(mq.TLSStores{TrustStore: dir}.Load()),
				"mq.RepairDataDir": errorOf(mq.RepairDataDir(ctx, dir, false)),
				"RecoverTopics":    errorOf(mq.RecoverTopics(ctx, dir)),
				"ListDataDir":      errorOf(mq.ListDataDir(dir)),
				"backup.Restore":   errorOf(backup.Restore(ctx, strings.NewReader("x"), backup.RestoreConfig{DataDir: dir})),
				"SecretTLS":        errorOf(mq.SecretTLS(dir)),
				"ValidatePath":     zk.ValidatePath(name),
				"Put":              session.Put(ctx, "/"+name, nil),
				"Multi":            errorOf(session.Multi(ctx, zk.CreateOp("/"+name, nil, zk.Persistent))),
				"Lock":             errorOf(recipes.NewMutex(session, "/"+name).Lock(ctx)),
				"Join":             errorOf(recipes.NewMembership(session, "/group").Join(ctx, name+"/", nil)),
				"CreateTopic":      c.CreateTopic(ctx, mq.TopicSpec{Name: name}),
				"DeleteTopics":     c.DeleteTopics(ctx, name),
				"DescribeTopic":    errorOf(c.DescribeTopic(ctx, name)),
				"AlterConfigs":     c.AlterGroupConfigs(ctx, "group", mq.ConfigChange{Name: name, Value: name}),
				"DeleteGroups":     c.DeleteGroups(ctx, name),
				"CommitOffsets":    c.CommitOffsets(ctx, "group", map[mq.TopicPartition]mq.CommittedOffset{tp: {}}),
				"a wrong offset":   c.CommitOffsets(ctx, "group", map[mq.TopicPartition]mq.CommittedOffset{tp: {Offset: -9}}),
				"ListOffsets":      errorOf(c.ListOffsets(ctx, name, mq.OffsetLatest)),
				"Reassign":         c.Reassign(ctx, map[mq.TopicPartition][]int32{tp: {1}}),
				"MoveToLogDir":     c.MoveToLogDir(ctx, 1, tp, name),
				"SendSync":         harness.Must(c.NewProducer(mq.ProducerConfig{})).SendSync(ctx, &mq.Record{Topic: name}),
				"NewQueue":         errorOf(c.NewQueue(mq.JobQueue(name))),
				"Queues":           errorOf(c.Queues(ctx, name)),
				"Request":          errorOf(c.Request(ctx, name, &mq.Message{})),
				"OpenRelay":        errorOf(c.OpenRelay(ctx, name)),
			} {
				require.Error(t, err, call)
				if text := err.Error(); strings.ContainsAny(text, "\n\x1b") || len(text) > 10_000 {
					t.Errorf("%s: %d bytes: %.200q", call, len(text), text)
				}
			}
		})
	}
}
