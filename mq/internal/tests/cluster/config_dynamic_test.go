//go:build integration

package cluster

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// tell changes one configuration of a broker, or of all by an empty name; a nil value removes it. It asks the broker
// with the id.
func (r *rawClient) tell(id int32, broker, name string, value *string) (kerr.Code, string) {
	r.t.Helper()
	c := kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Value: value}
	if value == nil {
		c.Op = kmsg.IncrementalAlterConfigOpDelete
	}
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: broker, Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{c},
	}}
	res := r.do(id, req).(*kmsg.IncrementalAlterConfigsResponse).Resources[0]
	text := ""
	if res.ErrorMessage != nil {
		text = *res.ErrorMessage
	}
	return kerr.Code(res.ErrorCode), text
}

// set is tell for a value that must be accepted, of all brokers.
func (r *rawClient) set(name, value string) {
	r.t.Helper()
	code, text := r.tell(r.any(), "", name, &value)
	require.Zero(r.t, code, "%s=%s: %s", name, value, text)
}

// keyless is a batch of one record without a key.
func keyless() []byte {
	var b batch.Builder
	if err := b.Append(1_000_000, nil, []byte("v"), nil); err != nil {
		panic(err)
	}
	return b.Build(batch.NewSpec())
}

// A cluster-wide config applies at once on whichever broker leads, unless the topic overrides it, and until it is
// deleted.
func TestBrokerConfigsCountForTopics(t *testing.T) {
	inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 2})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 2, 2, nil)
		r.create("own", 2, 2, map[string]string{
			"max.message.bytes": "10000", "message.timestamp.difference.max.ms": "9223372036854775807", "cleanup.policy": "delete", "message.timestamp.type": "CreateTime",
		})
		r.awaitTopic("own")
		require.NotEqual(t, c.Leader("t", 0), c.Leader("t", 1))
		// the responses of both partitions' leaders: the code, and whether they stamped the record
		answers := func(topic string, records []byte) (out [2]string) {
			for p := range out {
				got, err := r.produce(c.Leader(topic, int32(p)), topic, int32(p), 1, append([]byte(nil), records...))
				require.NoError(t, err)
				out[p] = fmt.Sprint(got.ErrorCode, got.LogAppendTime >= 0)
			}
			return out
		}
		usual := [2]string{"0 false", "0 false"}
		for _, k := range []struct {
			key, value, want string
			records          []byte
		}{
			{"message.max.bytes", "100", "10 false", records(nil, strings.Repeat("a", 100))},
			{"log.cleanup.policy", "compact", "87 false", keyless()},
			{"log.message.timestamp.difference.max.ms", "1000", "32 false", records(nil, "a")},
			{"log.message.timestamp.type", "LogAppendTime", "0 true", records(nil, "a")},
		} {
			require.Equal(t, usual, answers("t", k.records), k.key)
			r.set(k.key, k.value)
			testwait.Until(t, k.key, func() bool { return answers("t", k.records) == [2]string{k.want, k.want} })
			require.Equal(t, usual, answers("own", k.records), k.key)
			code, _ := r.tell(2, "", k.key, nil)
			require.Zero(t, code)
			testwait.Until(t, k.key, func() bool { return answers("t", k.records) == usual })
		}
	})
}

// Retention by time and by size follows the brokers' dynamic configs.
func TestBrokerConfigsOfRetention(t *testing.T) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, Broker: brokercfg.Config{LogSegmentBytes: 64 << 10}})
		r := newRawClient(ctx, t, c)
		defer r.close()
		for name, value := range map[string]string{"log.retention.ms": "1", "log.retention.bytes": "1000"} {
			r.create(name, 1, 1, nil)
			for range 5 {
				r.mustProduce(name, 0, -1, records(nil, strings.Repeat("a", 40<<10)))
			}
			log := c.Broker(1).ReplicaHost().OfTopic(name)[0].Log()
			require.Zero(t, log.LogStart())
			r.set("log.cleanup.policy", "compact") // of such logs nothing goes
			r.set(name, value)
			pause(ctx, 2*c.Broker(1).Config().LogRetentionCheckInterval)
			require.Zero(t, log.LogStart())
			r.set("log.cleanup.policy", "delete")
			pause(ctx, 2*c.Broker(1).Config().LogRetentionCheckInterval)
			require.NotZero(t, log.LogStart(), name)
			_, _ = r.tell(1, "", name, nil)
		}
	})
}

// When records are synced is the broker's word, too.
func TestBrokerConfigsOfFlushing(t *testing.T) {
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
		r.create("t", 1, 1, nil)
		r.set("log.flush.interval.messages", "1000")
		r.set("log.flush.interval.ms", "3000")
		pause(ctx, time.Second) // the replica follows
		r.mustProduce("t", 0, -1, records(nil, "a"))
		pause(ctx, 4*time.Second) // a new segment is synced in any case
		before := synced.Load()
		r.mustProduce("t", 0, -1, records(nil, "b"))
		require.Equal(t, before, synced.Load())
		pause(ctx, 4*time.Second)
		require.Equal(t, before+1, synced.Load())
		r.set("log.flush.interval.messages", "1")
		pause(ctx, time.Second)
		before = synced.Load()
		r.mustProduce("t", 0, -1, records(nil, "c"))
		require.Greater(t, synced.Load(), before)
	})
}

// min.insync.replicas and unclean elections can be changed while some brokers are down.
func TestBrokerConfigsOfReplication(t *testing.T) {
	inBubble(t, 2*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 2})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 2, nil)
		r.mustProduce("t", 0, -1, records(nil, "a"))
		leader := c.Leader("t", 0)
		other := 3 - leader
		require.NoError(t, c.Kill(other))
		testwait.Until(t, "the dead leaves the in-sync set", func() bool { return len(isr(c, "t", 0)) == 1 })
		answer := func() kerr.Code {
			p, err := r.produce(leader, "t", 0, -1, records(nil, "b"))
			require.NoError(t, err)
			return kerr.Code(p.ErrorCode)
		}
		require.Zero(t, answer())
		r.set("min.insync.replicas", "2")
		testwait.Until(t, "two are needed", func() bool { return answer() == kerr.NotEnoughReplicas })
		r.set("min.insync.replicas", "1")
		testwait.Until(t, "one is enough", func() bool { return answer() == kerr.None })

		require.NoError(t, c.Kill(leader))
		require.NoError(t, c.Restart(ctx, other))
		r.close()
		testwait.Until(t, "offline", func() bool { return c.Leader("t", 0) < 0 })
		r.set("unclean.leader.election.enable", "true")
		testwait.Until(t, "the other one leads", func() bool { return c.Leader("t", 0) == other })
	})
}

// The limit of connections follows the dynamic config. Open connections stay.
func TestBrokerConfigsOfConnections(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		serves := func() bool {
			p, err := dial(ctx, c, c.Broker(1).Addr())
			if err != nil {
				return false
			}
			defer p.Close()
			req := kmsg.NewPtrApiVersionsRequest()
			if p.Send(req) != nil {
				return false
			}
			_, err = p.Receive(req, p.LastSent())
			return err == nil
		}
		require.True(t, serves())
		for _, key := range []string{"max.connections", "max.connections.per.ip"} {
			r.set(key, "1")
			require.False(t, serves(), key)
			r.set(key, "1000")
			require.True(t, serves(), key)
		}
	})
}

// Beyond max.connections a broker's name earns no place; brokers know the pass.
func TestOnlyBrokersGetPastTheLimitOfConnections(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 2, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.set("max.connections", "1")
		pause(ctx, time.Second)
		b := c.Broker(2)
		for pass, admitted := range map[int32]bool{0: false, 1: false, b.View().Image().Pass(1): true} {
			conn, err := b.Dialer().Dial(ctx, c.Broker(1).Addr(), "broker-2", pass, 1<<20)
			require.NoError(t, err)
			_, err = conn.Ask(kmsg.NewPtrApiVersionsRequest())
			conn.Close()
			require.Equal(t, admitted, err == nil, pass)
		}
	})
}

// A broker's own configuration counts before that of all, this before what it was started with; topics and brokers name
// all of them in this order.
func TestBrokerConfigsOfOneAndAll(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 2, Servers: 1, Broker: brokercfg.Config{LogRetention: time.Hour}}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Empty(t, r.configs(kmsg.ConfigResourceTypeBroker, ""))
		r.set("log.retention.ms", "2000")
		code, _ := r.tell(1, "1", "log.retention.ms", new(" 1000 "))
		require.Zero(t, code)
		const below = "log.retention.ms=2000 DYNAMIC_DEFAULT_BROKER_CONFIG | log.retention.ms=3600000 STATIC_BROKER_CONFIG | log.retention.hours=168 DEFAULT_CONFIG"
		want := "1000 DYNAMIC_BROKER_CONFIG | log.retention.ms= 1000  DYNAMIC_BROKER_CONFIG | " + below
		require.Equal(t, want, r.configs(kmsg.ConfigResourceTypeTopic, "t")["retention.ms"])
		require.Equal(t, want, r.configs(kmsg.ConfigResourceTypeBroker, "1")["log.retention.ms"])
		require.Equal(t, map[string]string{"log.retention.ms": "2000 DYNAMIC_DEFAULT_BROKER_CONFIG | log.retention.ms=2000 DYNAMIC_DEFAULT_BROKER_CONFIG"},
			r.configs(kmsg.ConfigResourceTypeBroker, ""))

		topic := c.Broker(1).View().Image().Topics.Get("t")
		millis := func(id int32) int64 {
			b := c.Broker(id)
			return b.Config().TopicSettings(b.View().Image(), topic).Log.RetentionMillis
		}
		require.EqualValues(t, 1000, millis(1))
		testwait.Until(t, "the other broker follows", func() bool { return millis(2) == 2000 })
		code, _ = r.tell(1, "1", "log.retention.ms", nil)
		require.Zero(t, code)
		require.EqualValues(t, 2000, millis(1))

		require.NoError(t, c.Kill(1))
		require.NoError(t, c.Restart(ctx, 1))
		require.EqualValues(t, 2000, millis(1), "it outlives the process")
	})
}

// Changes are refused with Kafka's codes, and with what is wrong.
func TestRefusedBrokerConfigs(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 2, Servers: 1}, 1, func(_ context.Context, t *testing.T, _ *localcluster.Cluster, r *rawClient) {
		for _, c := range []struct{ broker, name, value, text string }{
			{"1", "broker.id", "4", `"broker.id"`},
			{"", "auto.create.topics.enable", "true", `"auto.create.topics.enable"`},
			{"", "retention.ms", "1", `"retention.ms"`}, // a topic's
			{"", "log.retention.ms", "soon", "log.retention.ms"},
			{"", "log.retention.ms", "0", "log.retention.ms"},
			{"", "min.insync.replicas", "0", "1 or more"},
			{"", "log.cleanup.policy", "burn", "log.cleanup.policy"},
			{"", "log.flush.interval.messages", "0", "1 or more"},
			{"", "max.connections", "0", "1 or more"},
			{"2", "log.retention.ms", "1", `"2"`},
			{"x", "log.retention.ms", "1", `"x"`},
			{"-1", "log.retention.ms", "1", `"-1"`},
		} {
			code, text := r.tell(1, c.broker, c.name, &c.value)
			require.Equal(t, kerr.InvalidRequest, code, "%v", c)
			require.Contains(t, text, c.text)
		}
		require.Empty(t, r.configs(kmsg.ConfigResourceTypeBroker, ""))
	})
}

// What Apache Kafka's tools write into ZooKeeper counts, but for what a broker cannot read or not change; and it stays.
func TestBrokerConfigsOfOtherTools(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		session := c.Broker(1).View().Session().ZK
		written := `{"version":1,"config":{"message.max.bytes":"200","min.insync.replicas":"many","broker.id":"7","confluent.key":"x"}}`
		_, err := session.Create(ctx, "/config/brokers/<default>", []byte(written), zk.Persistent)
		require.NoError(t, err)
		testwait.Until(t, "it is followed", func() bool {
			return strings.HasPrefix(r.configs(kmsg.ConfigResourceTypeTopic, "t")["max.message.bytes"], "200 DYNAMIC_DEFAULT")
		})
		require.Equal(t, "1 DEFAULT_CONFIG | min.insync.replicas=1 DEFAULT_CONFIG", r.configs(kmsg.ConfigResourceTypeTopic, "t")["min.insync.replicas"])
		require.Len(t, r.configs(kmsg.ConfigResourceTypeBroker, ""), 1)
		r.set("log.retention.bytes", "5")
		data, _, err := session.Get(ctx, "/config/brokers/<default>")
		require.NoError(t, err)
		require.JSONEq(t, strings.Replace(written, `"x"`, `"x","log.retention.bytes":"5"`, 1), string(data))
	})
}

// Changes are announced as Apache Kafka announces them, for a quarter of an hour.
func TestBrokerConfigsAreAnnounced(t *testing.T) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		news := func() (out []string) {
			session := c.Broker(1).View().Session().ZK
			names, _, err := session.Children(ctx, zklayout.ConfigChangesPath)
			require.NoError(t, err)
			for _, name := range names {
				data, _, err := session.Get(ctx, zklayout.ConfigChangesPath+"/"+name)
				require.NoError(t, err)
				out = append(out, name+" "+string(data))
			}
			return out
		}
		r.set("log.retention.ms", "1000")
		r.set("log.retention.ms", "1000") // no change
		code, _ := r.tell(1, "1", "log.retention.ms", new("2000"))
		require.Zero(t, code)
		require.Equal(t, []string{
			`config_change_0000000000 {"version":2,"entity_path":"brokers/<default>"}`, `config_change_0000000001 {"version":2,"entity_path":"brokers/1"}`,
		}, news())
		pause(ctx, 15*time.Minute+time.Minute)
		r.close() // its connection was idle for too long
		r.set("log.retention.ms", "3000")
		require.Equal(t, []string{`config_change_0000000002 {"version":2,"entity_path":"brokers/<default>"}`}, news())
	})
}
