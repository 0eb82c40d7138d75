//go:build integration

package cluster

import (
	"context"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// alter changes one configuration of topic t, and returns the error code.
func (r *rawClient) alter(name, value string, op kmsg.IncrementalAlterConfigOp) int16 {
	r.t.Helper()
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	res := kmsg.NewIncrementalAlterConfigsRequestResource()
	res.ResourceType, res.ResourceName = kmsg.ConfigResourceTypeTopic, "t"
	res.Configs = []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Op: op, Value: &value}}
	req.Resources = append(req.Resources, res)
	return r.do(r.any(), req).(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode
}

// KIP-339: what is appended to a list that the topic does not set comes behind its default.
func TestAppendToADefault(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Zero(t, r.alter("cleanup.policy", "compact", kmsg.IncrementalAlterConfigOpAppend))
		require.Equal(t, "delete,compact", c.Broker(1).View().Image().Topics.Get("t").Config["cleanup.policy"])
	})
}

// Appending and subtracting take lists, and only lists can be changed so.
func TestIncrementsAreLists(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		policy := func() string { return c.Broker(1).View().Image().Topics.Get("t").Config["cleanup.policy"] }
		require.Zero(t, r.alter("cleanup.policy", "compact, delete", kmsg.IncrementalAlterConfigOpAppend))
		require.Equal(t, "delete,compact", policy())
		require.Zero(t, r.alter("cleanup.policy", "compact,delete", kmsg.IncrementalAlterConfigOpSubtract))
		require.Empty(t, policy())
		require.Equal(t, int16(kerr.InvalidConfig), r.alter("retention.ms", "1", kmsg.IncrementalAlterConfigOpAppend))
	})
}

// A key that another release has written for the topic does not stand in the way of changes.
func TestForeignConfigsStay(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		session := c.Broker(1).View().Session().ZK
		foreign := map[string]string{"of.a.later.release": "false"}
		_, err := session.Set(ctx, zklayout.TopicConfigPath("t"), zklayout.EncodeConfig(foreign), -1)
		require.NoError(t, err)
		require.Zero(t, r.alter("retention.ms", "5", kmsg.IncrementalAlterConfigOpSet))
		require.Equal(t, map[string]string{"of.a.later.release": "false", "retention.ms": "5"}, c.Broker(1).View().Image().Topics.Get("t").Config)
	})
}

// configs describes a resource: by name the value, its source and its synonyms.
func (r *rawClient) configs(kind kmsg.ConfigResourceType, name string) map[string]string {
	r.t.Helper()
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.SetVersion(4)
	req.IncludeSynonyms = true
	res := kmsg.NewDescribeConfigsRequestResource()
	res.ResourceType, res.ResourceName, res.ConfigNames = kind, name, []string{}
	req.Resources = append(req.Resources, res)
	found := map[string]string{}
	resp := r.do(r.any(), req).(*kmsg.DescribeConfigsResponse).Resources[0]
	require.Zero(r.t, resp.ErrorCode)
	for _, v := range resp.Configs {
		var text strings.Builder
		text.WriteString(*v.Value + " " + v.Source.String())
		for _, s := range v.ConfigSynonyms {
			text.WriteString(" | " + s.Name + "=" + *s.Value + " " + s.Source.String())
		}
		found[v.Name] = text.String()
	}
	return found
}

// Each value says where it comes from, and an empty list of names asks for all.
func TestDescribedConfigs(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1, Broker: brokercfg.Config{LogRetention: time.Hour}}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Zero(t, r.alter("max.message.bytes", "2000", kmsg.IncrementalAlterConfigOpSet))
		topic := r.configs(kmsg.ConfigResourceTypeTopic, "t")
		require.Len(t, topic, len(c.Broker(1).Admin().TopicDefaults(1))-8)
		require.NotContains(t, topic, "gateway.queue")
		require.NotContains(t, topic, "queue.awaited")
		require.NotContains(t, topic, "gateway.private")
		require.NotContains(t, topic, "internal.segment.bytes")
		require.NotContains(t, topic, "queue.owned")
		require.Equal(t, "3600000 STATIC_BROKER_CONFIG | log.retention.ms=3600000 STATIC_BROKER_CONFIG | log.retention.hours=168 DEFAULT_CONFIG", topic["retention.ms"])
		require.Equal(t, "604800000 DEFAULT_CONFIG", topic["segment.ms"])
		require.Equal(t, "2000 DYNAMIC_TOPIC_CONFIG | max.message.bytes=2000 DYNAMIC_TOPIC_CONFIG | message.max.bytes=1048588 DEFAULT_CONFIG", topic["max.message.bytes"])
		require.Equal(t, " DEFAULT_CONFIG", topic["leader.replication.throttled.replicas"])
		require.Equal(t, "2.8-IV1 DEFAULT_CONFIG | inter.broker.protocol.version=2.8-IV1 DEFAULT_CONFIG",
			r.configs(kmsg.ConfigResourceTypeBroker, "1")["inter.broker.protocol.version"])
	})
}

// Altering a configuration leaves nothing behind in ZooKeeper but the configuration.
func TestAlteringLeavesNothingBehind(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		for _, v := range []string{"1", "2", "3"} {
			require.Zero(t, r.alter("retention.ms", v, kmsg.IncrementalAlterConfigOpSet))
		}
		left, _, err := c.Broker(1).View().Session().ZK.Children(ctx, zklayout.ConfigChangesPath)
		require.NoError(t, err)
		require.Empty(t, left)
	})
}

// Records of a topic that relies on the page cache are synced once flush.ms is over, not at once.
func TestRecordsAreSyncedInTime(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		var synced atomic.Int32
		disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && strings.Contains(filepath.ToSlash(op.Name), "/topics/") && strings.HasSuffix(op.Name, ".seg") {
				synced.Add(1)
			}
			return nil
		})
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, DataDir: "d", FS: disk})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 1, map[string]string{"flush.messages": "1000", "flush.ms": "3000"})
		r.mustProduce("t", 0, -1, records(nil, "a"))
		pause(ctx, time.Second) // a new segment is synced in any case
		before := synced.Load()
		r.mustProduce("t", 0, -1, records(nil, "b"))
		pause(ctx, time.Second)
		require.Equal(t, before, synced.Load())
		pause(ctx, 2*time.Second)
		require.Equal(t, before+1, synced.Load())
	})
}

// A client that has changed a topic's setting, or has seen the change, can rely on it in its next request.
func TestSettingsHoldOnceTheyAreShown(t *testing.T) {
	limit := map[string]string{"flush.messages": "1000", "max.message.bytes": "10"}
	for name, change := range map[string]func(context.Context, *testing.T, *localcluster.Cluster, *rawClient){
		"altered": func(_ context.Context, t *testing.T, _ *localcluster.Cluster, r *rawClient) {
			res := kmsg.AlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t"}
			for key, value := range limit {
				res.Configs = append(res.Configs, kmsg.AlterConfigsRequestResourceConfig{Name: key, Value: &value})
			}
			resp := r.do(1, &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{res}})
			require.Zero(t, resp.(*kmsg.AlterConfigsResponse).Resources[0].ErrorCode)
		},
		"described": func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
			_, err := c.Broker(1).View().Session().ZK.Set(ctx, zklayout.TopicConfigPath("t"), zklayout.EncodeConfig(limit), -1)
			require.NoError(t, err)
			testwait.Until(t, "the setting is shown", func() bool {
				return strings.HasPrefix(r.configs(kmsg.ConfigResourceTypeTopic, "t")["max.message.bytes"], "10 ")
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			// Before the broker applies a relaxed flush, it notes that in a file. The disk delays this step.
			var slow atomic.Bool
			disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
				if op.Kind == vfs.OpSync && strings.Contains(op.Name, "relaxed") && slow.Swap(false) {
					pause(context.Background(), 500*time.Millisecond)
				}
				return nil
			})
			withTopic(t, localcluster.Config{Brokers: 1, Servers: 1, DataDir: "d", FS: disk}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
				r.mustProduce("t", 0, 1, records(nil, "before"))
				slow.Store(true)
				change(ctx, t, c, r)
				got, err := r.produce(1, "t", 0, 1, records(nil, "after"))
				require.NoError(t, err)
				require.Equal(t, kerr.MessageTooLarge, kerr.Code(got.ErrorCode))
				require.False(t, slow.Load(), "the disk has delayed the change")
			})
		})
	}
}

// The first partition of a new topic serves while the broker still opens the second.
func TestSettingsHoldWhileATopicIsOpened(t *testing.T) {
	var slow atomic.Bool
	disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if strings.HasSuffix(filepath.ToSlash(op.Name), "/1/meta") && slow.Swap(false) {
			pause(context.Background(), time.Second)
		}
		return nil
	})
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1, DataDir: "d", FS: disk}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		slow.Store(true)
		creator := newRawClient(ctx, t, c)
		defer creator.close()
		var creating sync.WaitGroup
		defer creating.Wait()
		creating.Go(func() { creator.create("new", 2, 1, nil) })
		pause(ctx, 100*time.Millisecond)
		require.False(t, slow.Load(), "the disk delays the second partition")
		r.mustProduce("new", 0, 1, records(nil, "before"))
		limit := kmsg.AlterConfigsRequestResourceConfig{Name: "max.message.bytes", Value: new("10")}
		res := kmsg.AlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "new", Configs: []kmsg.AlterConfigsRequestResourceConfig{limit}}
		resp := r.do(1, &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{res}})
		require.Zero(t, resp.(*kmsg.AlterConfigsResponse).Resources[0].ErrorCode)
		got, err := r.produce(1, "new", 0, 1, records(nil, "after"))
		require.NoError(t, err)
		require.Equal(t, kerr.MessageTooLarge, kerr.Code(got.ErrorCode))
	})
}
