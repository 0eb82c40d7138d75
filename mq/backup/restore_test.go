package backup_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// golden is a backup of the shop that every later release must restore. A new version of the format gets a file of its
// own: this one never changes.
const golden = "testdata/shop-v1.backup"

var writeShop = flag.String("write-shop", "", "a file for a new backup of the shop")

var (
	annsACL  = zk.DigestACL(zk.PermAll, "ann", "a")
	shopACL  = mq.ACL{Principal: "User:shop", Host: "*", Operation: mq.ACLWrite, Resource: mq.ACLTopic, Name: "orders"}
	mailCfg  = mq.QueueConfig{Name: "mail", Topic: "mail", DeadLetters: "mail-dead", DeliveriesMax: 1}
	orders0  = mq.TopicPartition{Topic: "orders"}
	withACLs = mq.Config{Authorizer: &mq.AuthorizerConfig{SuperUsers: []string{"User:ANONYMOUS"}}}
)

// openShop gives a cluster something of everything, and returns its backup, taken amid a transaction.
func openShop(t *testing.T, c *mqtest.Cluster) []byte {
	ctx, client, znodes := t.Context(), c.Connect(), connectZK(t, c.Ensemble())
	must(znodes.Create(ctx, "/app", []byte("v0"), zk.Persistent))(t)
	must(znodes.Set(ctx, "/app", []byte("v1"), 0))(t)
	must(znodes.Create(ctx, "/app/n-", nil, zk.PersistentSequential))(t)
	must(znodes.Create(ctx, "/app/n-", nil, zk.EphemeralSequential))(t)
	must(znodes.Create(ctx, "/secret", []byte("s"), zk.Persistent, annsACL))(t)
	must(znodes.Create(ctx, "/locks", nil, zk.Container))(t)
	must(znodes.Create(ctx, "/locks/a", nil, zk.Persistent))(t)

	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "orders", Partitions: 2, Configs: map[string]string{"max.message.bytes": "5000", "flush.messages": "1000"}}))
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "emptied", Partitions: 1, Replicas: 1}))
	p := producer(t, client)
	require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "orders", Value: []byte("forget me")}, &mq.Record{Topic: "orders", Value: []byte("one")}))
	require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "orders", Value: []byte("two")}, &mq.Record{Topic: "emptied"}))
	for _, topic := range []string{"orders", "emptied"} {
		must(client.DeleteRecords(ctx, topic, map[int32]int64{0: 1}))(t)
	}
	for i, protocol := range []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer} {
		member := must(client.NewConsumer(mq.ConsumerConfig{
			Group: fmt.Sprint("group-", i), GroupProtocol: protocol, Topics: []string{"orders"}, AutoOffsetReset: mq.ResetEarliest,
		}))(t)
		for r := range member.Records(ctx) {
			require.NoError(t, member.CommitRecords(ctx, r))
			break
		}
	}

	mail := must(client.NewQueue(mailCfg))(t)
	require.NoError(t, mail.Send(ctx, &mq.Message{Value: []byte("bad")}, &mq.Message{Value: []byte("good")}))
	receive(t, mail, time.Second)
	require.NoError(t, mail.Send(ctx, &mq.Message{Value: []byte("waiting")}, &mq.Message{Value: []byte("delayed"), Delay: 5 * time.Second}))

	require.NoError(t, client.CreateACLs(ctx, shopACL))
	require.NoError(t, client.SetSCRAMPassword(ctx, mq.SCRAMUser{Name: "shop"}, "open sesame"))
	require.NoError(t, client.AlterQuotas(ctx, mq.QuotaEntity{User: "shop"}, mq.ConfigChange{Name: "producer_byte_rate", Value: "1000"}))

	var stream bytes.Buffer
	teller := must(client.NewProducer(mq.ProducerConfig{TransactionalID: "teller", Partitioner: mq.ManualPartitioner}))(t)
	require.NoError(t, teller.Transact(ctx, func(tx *mq.Transaction) error {
		require.NoError(t, tx.Send(&mq.Record{Topic: "orders", Value: []byte("open")}))
		time.Sleep(100 * time.Millisecond)
		_, err := backup.Write(ctx, client, &stream, backup.Config{})
		return err
	}))
	return stream.Bytes()
}

// receive returns the messages that come within a time. It rejects the bad one.
func receive(t *testing.T, q *mq.Queue, within time.Duration) (got []string) {
	ctx, cancel := context.WithTimeout(t.Context(), within)
	defer cancel()
	var mu sync.Mutex
	_ = q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
		mu.Lock()
		defer mu.Unlock()
		got = append(got, string(m.Value))
		if string(m.Value) == "bad" {
			return errors.New("bad")
		}
		return nil
	})
	return got
}

func values(records []*mq.Record) (all []string) {
	for _, r := range records {
		all = append(all, fmt.Sprintf("%d:%s", r.Offset, r.Value))
	}
	return all
}

func checkZnodes(t *testing.T, znodes *zk.Client) {
	ctx := t.Context()
	data, st, err := znodes.Get(ctx, "/app")
	require.NoError(t, err)
	require.Equal(t, []string{"v1", "1", "1"}, []string{string(data), fmt.Sprint(st.Version), fmt.Sprint(st.NumChildren)})
	next := must(znodes.Create(ctx, "/app/n-", nil, zk.PersistentSequential))(t)
	require.Equal(t, "/app/n-0000000002", next)
	require.Greater(t, must(znodes.Exists(ctx, next))(t).Czxid>>32, st.Mzxid>>32+10_000)
	_, _, err = znodes.Get(ctx, "/secret")
	require.ErrorIs(t, err, zk.ErrNoAuth)
	require.NoError(t, znodes.AddAuth(ctx, zk.DigestAuth("ann", "a")))
	list, _, err := znodes.ACL(ctx, "/secret")
	require.NoError(t, err)
	require.Equal(t, []zk.ACL{annsACL}, list)
}

func checkShop(t *testing.T, client *mq.Client, znodes *zk.Client) {
	ctx := t.Context()
	checkZnodes(t, znodes)
	require.NoError(t, producer(t, client).SendSync(ctx, &mq.Record{Topic: "orders", Partition: 1, Value: []byte("new")}))
	require.ElementsMatch(t, []string{"1:one", "2:two", "0:new"}, values(read(t, client, "orders")))
	require.EqualValues(t, 5, must(client.ListStableOffsets(ctx, "orders", mq.OffsetLatest))(t)[0].Offset, "the open transaction is aborted")
	require.EqualValues(t, 1, must(client.ListOffsets(ctx, "emptied", mq.OffsetEarliest))(t)[0].Offset)
	require.True(t, slices.ContainsFunc(must(client.DescribeTopicConfigs(ctx, "orders"))(t), func(e mq.ConfigEntry) bool {
		return e.Name == "max.message.bytes" && e.Value == "5000"
	}))
	block, _, err := znodes.Get(ctx, "/latest_producer_id_block")
	require.NoError(t, err)
	require.Greater(t, must(zklayout.DecodeProducerIDBlock(block))(t).Start, int64(1_000_000_000))
	for _, group := range []string{"group-0", "group-1"} {
		require.Empty(t, must(client.DescribeGroup(ctx, group))(t).Members)
		require.EqualValues(t, 2, must(client.CommittedOffsets(ctx, group))(t)[orders0].Offset)
	}
	require.Len(t, must(client.DescribeACLs(ctx, mq.ACLFilter{}))(t), 1)
	require.Equal(t, "shop", must(client.SCRAMUsers(ctx))(t)[0].Name)
	require.Equal(t, map[string]float64{"producer_byte_rate": 1000}, must(client.Quotas(ctx))(t)[0].Limits)

	require.True(t, slices.ContainsFunc(must(client.DescribeGroupConfigs(ctx, "mail"))(t), func(e mq.ConfigEntry) bool {
		return bytes.Contains([]byte(e.Value), []byte(must(client.Cluster(ctx))(t).ID))
	}), "the queue is declared in the new cluster")
	require.Equal(t, []string{"0:bad"}, values(read(t, client, "mail-dead")))
	require.ElementsMatch(t, []string{"waiting", "delayed"}, receive(t, must(client.NewQueue(mailCfg))(t), 10*time.Second))
}

// On machines of their own, the nodes restore one by one.
func TestRestoreOnThreeMachines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		original := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: withACLs})
		stream, originalID := openShop(t, original), original.Broker(1).ClusterID()
		require.NoError(t, original.Close())
		if *writeShop != "" {
			require.NoError(t, os.WriteFile(*writeShop, stream, 0o644))
		}
		network, nodes, errs := zk.NewMemoryNetwork(), make([]*mq.Node, 3), make([]error, 3)
		login := &zk.SASLLogin{User: "kafka", Password: "k"} // a node's authorizer needs one
		var wg sync.WaitGroup
		for i := range int32(3) {
			disk := vfs.NewMem()
			must(backup.Restore(t.Context(), bytes.NewReader(stream), backup.RestoreConfig{DataDir: "data", FS: disk, Nodes: 3, Node: i + 1, Name: "drill"}))(t)
			cfg := mq.NodeConfig{ID: i + 1, Hosts: []string{"a", "b", "c"}, Network: network, DataDir: "data", Broker: withACLs}
			cfg.Broker.Zookeeper.SASL = login
			cfg.FS = disk.CrashClone(rand.New(rand.NewPCG(1, 1)))
			wg.Go(func() { nodes[i], errs[i] = mq.StartNode(t.Context(), cfg) })
		}
		wg.Wait()
		require.NoError(t, errors.Join(errs...))
		for _, n := range nodes {
			defer n.Close()
			require.NoError(t, n.Ready(t.Context()))
		}
		require.NotEqual(t, originalID, nodes[0].Broker().ClusterID())
		require.NoError(t, nodes[0].Shutdown(t.Context())) // the others have everything
		asBroker := nodes[1].ZookeeperConfig()
		asBroker.SASL = login
		client, znodes := must(nodes[1].Connect(t.Context()))(t), must(zk.Connect(t.Context(), asBroker))(t)
		defer znodes.Close()
		checkShop(t, client, znodes)
		require.Equal(t, nodes[1].Broker().ClusterID(), must(backup.Write(t.Context(), client, io.Discard, backup.Config{}))(t).Cluster)
	})
}

// A restored node that is started in the place of one of the original's joins nothing, and keeps its data.
func TestRestoredNodeAndOriginalKeepApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, nodes := zk.NewMemoryNetwork(), make([]*mq.Node, 3)
		config := func(id int32, hosts ...string) mq.NodeConfig {
			closed := mq.Config{ZookeeperSetACL: true, Zookeeper: zk.ClientConfig{Chroot: "/shop", SASL: &zk.SASLLogin{User: "kafka", Password: "k"}}}
			return mq.NodeConfig{ID: id, Hosts: hosts, Network: network, DataDir: "data", FS: vfs.NewMem(), Broker: closed}
		}
		var wg sync.WaitGroup
		for i := range int32(3) {
			wg.Go(func() { nodes[i], _ = mq.StartNode(t.Context(), config(i+1, "a", "b", "c")) })
		}
		wg.Wait()
		for _, n := range nodes {
			require.NotNil(t, n)
			defer n.Close()
		}
		client := must(nodes[1].Connect(t.Context()))(t)
		fill(t, client, "a", 2)
		stream, stray := must(writeWhile(t, client, backup.Config{}, func() {}))(t), config(1, "a", "b", "c")
		require.Equal(t, "/shop", must(backup.Restore(t.Context(), bytes.NewReader(stream), backup.RestoreConfig{DataDir: "data", FS: stray.FS}))(t).Chroot)
		require.NoError(t, nodes[0].Shutdown(t.Context()))

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err := mq.StartNode(ctx, stray)
		require.Error(t, err)
		send(t, client, "a", 1, 'b')
		require.Len(t, read(t, client, "a"), 3)

		stray.Hosts = []string{"d"}
		alone := must(mq.StartNode(t.Context(), stray))(t)
		defer alone.Close()
		require.Len(t, read(t, must(alone.Connect(t.Context()))(t), "a"), 2)
	})
}

func TestGoldenBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.StartFrom(t, golden, mq.ClusterConfig{Brokers: 1, Broker: withACLs})
		checkShop(t, c.Connect(), connectZK(t, c.Ensemble()))
		checkZnodes(t, zktest.StartFrom(t, golden).Connect())
	})
}

// By the real clock, the golden backup is decades old.
func TestFixtureDoesNotExpire(t *testing.T) {
	c := mqtest.StartFrom(t, golden, mq.ClusterConfig{Brokers: 1, Servers: 1})
	entries := must(c.Connect().DescribeTopicConfigs(t.Context(), "orders"))(t)
	require.True(t, slices.ContainsFunc(entries, func(e mq.ConfigEntry) bool { return e.Name == "retention.ms" && e.Value == "-1" }))
}

// The topic's own retention has passed since the backup.
func TestExpiredRecordsCanBeKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, oneBroker)
		client := c.Connect()
		fill(t, client, "a", 20, "retention.ms", "60000")
		stream := must(writeWhile(t, client, backup.Config{}, func() {}))(t)
		require.NoError(t, c.Close())
		time.Sleep(30 * 24 * time.Hour)
		for keep, left := range map[bool]int{false: 0, true: 20} {
			disk := vfs.NewMem()
			must(backup.Restore(t.Context(), bytes.NewReader(stream), backup.RestoreConfig{DataDir: "data", FS: disk, KeepExpired: keep}))(t)
			c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: disk, Broker: mq.Config{LogRetentionCheckInterval: time.Second}})
			time.Sleep(10 * time.Second)
			require.Len(t, read(t, c.Connect(), "a"), left)
		}
	})
}

func TestPurgedCancelledAndStagedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, client := t.Context(), mqtest.Start(t, oneBroker).Connect()
		mail, teller := must(client.NewQueue(mailCfg))(t), must(client.NewProducer(mq.ProducerConfig{TransactionalID: "teller"}))(t)
		later := func(value string) *mq.Message { return &mq.Message{Value: []byte(value), Delay: 5 * time.Second} }
		require.NoError(t, mail.Send(ctx, &mq.Message{Value: []byte("purged")}, later("purged")))
		require.EqualValues(t, 2, must(mail.Purge(ctx))(t))
		require.NoError(t, mail.Send(ctx, later("cancelled"), later("kept")))
		for m, err := range mail.Delayed(ctx) {
			require.NoError(t, err)
			if string(m.Value) == "cancelled" {
				require.Equal(t, 1, must(mail.CancelDelayed(ctx, m.Ref))(t))
			}
		}
		var stream bytes.Buffer
		other := must(client.NewProducer(mq.ProducerConfig{TransactionalID: "other"}))(t)
		require.NoError(t, teller.Transact(ctx, func(tx *mq.Transaction) error {
			require.NoError(t, mail.SendIn(tx, later("open")))
			time.Sleep(100 * time.Millisecond)
			require.NoError(t, other.Transact(ctx, func(tx *mq.Transaction) error { return mail.SendIn(tx, later("committed")) }))
			_, err := backup.Write(ctx, client, &stream, backup.Config{})
			return err
		}))
		mail = must(restored(t, stream.Bytes()).Connect().NewQueue(mailCfg))(t)
		require.ElementsMatch(t, []string{"kept", "committed"}, receive(t, mail, 10*time.Second))
	})
}

func TestJournalOfACLsIsRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: withACLs}
		ctx, client := t.Context(), mqtest.Start(t, cfg).Connect()
		for _, user := range []string{strings.Repeat("x", 17000), "ann", "eve"} {
			require.NoError(t, client.CreateACLs(ctx, mq.ACL{Principal: "User:" + user, Permission: mq.ACLDeny, Operation: mq.ACLRead, Resource: mq.ACLTopic, Name: "a"}))
		}
		var stream bytes.Buffer
		must(backup.Write(ctx, client, &stream, backup.Config{}))(t)
		require.True(t, slices.ContainsFunc(frames(t, stream.Bytes()), func(f frame) bool { return bytes.Contains(f.payload, []byte(`+{"principal":"User:eve"`)) }))
		file := t.TempDir() + "/backup"
		require.NoError(t, os.WriteFile(file, stream.Bytes(), 0o600))
		got := must(mqtest.StartFrom(t, file, cfg).Connect().DescribeACLs(ctx, mq.ACLFilter{}))(t)
		require.Equal(t, must(client.DescribeACLs(ctx, mq.ACLFilter{}))(t), got)
	})
}

func TestDeletedRecordsAreNotInABackup(t *testing.T) {
	for _, f := range frames(t, must(os.ReadFile(golden))(t)) {
		require.NotContains(t, string(f.payload), "forget me")
	}
}

func TestBackupOfAnEnsemble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stream bytes.Buffer
		require.NoError(t, zktest.StartFrom(t, golden, zk.EnsembleConfig{Servers: 1}).Server(1).WriteBackup(t.Context(), &stream))
		checkZnodes(t, zktest.Start(t, zk.EnsembleConfig{Servers: 1, Backup: bytes.NewReader(stream.Bytes())}).Connect())
		require.Zero(t, must(backup.Verify(t.Context(), bytes.NewReader(stream.Bytes())))(t).Topics)
		_, err := backup.Restore(t.Context(), &stream, backup.RestoreConfig{DataDir: "data", FS: vfs.NewMem()})
		require.ErrorContains(t, err, "the backup of an ensemble")
	})
}

func TestDamageIsRefused(t *testing.T) {
	whole := must(os.ReadFile(golden))(t)
	refused := func(at int, stream []byte) {
		_, err := backup.Verify(t.Context(), bytes.NewReader(stream))
		require.ErrorIs(t, err, backup.ErrDamaged, "byte %d", at)
		if at%23 != 0 && at < len(whole)-2 {
			return
		}
		disk := vfs.NewMem()
		_, err = backup.Restore(t.Context(), bytes.NewReader(stream), backup.RestoreConfig{DataDir: "data", FS: disk})
		require.ErrorIs(t, err, backup.ErrDamaged, "byte %d", at)
		require.Empty(t, must(disk.ReadDir("data"))(t), "byte %d", at)
	}
	const step = 13 // package backupfile tries every bit of a shorter stream
	for at := len(whole) - 1; at >= 0; at -= step {
		refused(at, whole[:at])
		flipped := bytes.Clone(whole)
		flipped[at] ^= 1 << (at % 8)
		refused(at, flipped)
	}
	refused(0, append(bytes.Clone(whole), 0))
}

type frame struct {
	kind    backupfile.Kind
	payload []byte
}

func frames(t testing.TB, stream []byte) (all []frame) {
	for r := backupfile.NewReader(bytes.NewReader(stream)); ; {
		kind, payload, err := r.Next(nil)
		if err == io.EOF {
			return all
		}
		require.NoError(t, err)
		all = append(all, frame{kind, payload})
	}
}

// seal returns a stream with these frames and the right checksums.
func seal(t testing.TB, all []frame) io.Reader {
	var stream bytes.Buffer
	w := backupfile.NewWriter(&stream)
	for _, f := range all {
		require.NoError(t, w.Frame(f.kind, f.payload))
	}
	must(w.Close())(t)
	return &stream
}

func TestEveryFrameIsNeeded(t *testing.T) {
	all := frames(t, must(os.ReadFile(golden))(t))
	must(backup.Verify(t.Context(), seal(t, all)))(t)
	for i := range all {
		_, err := backup.Verify(t.Context(), seal(t, slices.Delete(slices.Clone(all), i, i+1)))
		require.ErrorIs(t, err, backup.ErrDamaged, "frame %d", i)
	}
}

// changeZnodes returns frames with the znodes that keep has changed and accepted.
func changeZnodes(t *testing.T, all []frame, keep func(*backupfile.Znode) bool) []frame {
	var stream bytes.Buffer
	w := backupfile.NewWriter(&stream)
	for _, f := range all {
		if f.kind != backupfile.KindZnodes {
			require.NoError(t, w.Frame(f.kind, f.payload))
			continue
		}
		require.NoError(t, backupfile.EachZnode(f.payload, func(z *backupfile.Znode) error {
			if !keep(z) {
				return nil
			}
			return w.Znode(z)
		}))
	}
	must(w.Close())(t)
	return frames(t, stream.Bytes())
}

// Streams with the right checksums, whose znodes do not fit together.
func TestImpossibleZnodesAreRefused(t *testing.T) {
	var first zklayout.ID
	at := func(path string, change func(*backupfile.Znode)) func(*backupfile.Znode) {
		return func(z *backupfile.Znode) {
			if z.Path == path {
				change(z)
			}
		}
	}
	for name, change := range map[string]func(z *backupfile.Znode){
		"a path that leaves the tree": at("/secret", func(z *backupfile.Znode) { z.Path = "/../secret" }),
		"an orphan":                   at("/locks", func(z *backupfile.Znode) { z.Path = "/other" }),
		"a znode twice":               at("/secret", func(z *backupfile.Znode) { z.Path = "/app" }),
		"an endless time to live":     at("/secret", func(z *backupfile.Znode) { z.TTL = 1 << 50 }),
		"an endless ACL":              at("/secret", func(z *backupfile.Znode) { z.ACL = make([]backupfile.ACL, 1025) }),
		"no cluster id":               at(zklayout.ClusterIDPath, func(z *backupfile.Znode) { z.Path += "x" }),
		"unreadable producer ids":     at(zklayout.ProducerIDPath, func(z *backupfile.Znode) { z.Data = nil }),
		"batches of a later epoch": at(zklayout.StatePath("orders", 0), func(z *backupfile.Znode) {
			z.Data = zklayout.EncodeState(zklayout.PartitionState{LeaderEpoch: -1})
		}),
		"topics that share a directory": func(z *backupfile.Znode) {
			if zklayout.ParsePath(z.Path).Kind == zklayout.KindTopic {
				topic := must(zklayout.DecodeTopic(z.Data))(t)
				first = cmp.Or(first, topic.ID)
				z.Data = zklayout.EncodeTopic(zklayout.Topic{ID: first, Replicas: topic.Replicas})
			}
		},
	} {
		all := changeZnodes(t, frames(t, must(os.ReadFile(golden))(t)), func(z *backupfile.Znode) bool { change(z); return true })
		_, err := backup.Verify(t.Context(), seal(t, all))
		require.ErrorIs(t, err, backup.ErrDamaged, name)
		disk := vfs.NewMem()
		_, err = backup.Restore(t.Context(), seal(t, all), backup.RestoreConfig{DataDir: "data", FS: disk})
		require.ErrorIs(t, err, backup.ErrDamaged, name)
		require.Empty(t, must(disk.ReadDir("data"))(t), name)
	}
}

// A cut may have a topic's deletion, or a new topic of its name, before the coordinators have removed its offsets. The
// test makes such a cut of a later one's znodes and topics, and an earlier one's offsets.
func TestOffsetsOfDeletedTopics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), mqtest.Start(t, oneBroker)
		client := c.Connect()
		for _, topic := range []string{"a", "deleted", "replaced", "refilled"} {
			fill(t, client, topic, 3)
		}
		beyond := map[mq.TopicPartition]mq.CommittedOffset{{Topic: "a"}: {Offset: 42}}
		require.NoError(t, client.CommitOffsets(ctx, "plain", beyond))
		require.NoError(t, client.CommitOffsets(ctx, "plain", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "deleted"}: {Offset: 3}, {Topic: "replaced"}: {Offset: 3}}))
		require.NoError(t, client.CommitOffsets(ctx, "plain", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "refilled"}: {Offset: 3}}))
		member := must(client.NewConsumer(mq.ConsumerConfig{Group: "in-a-transaction", Topics: []string{"deleted"}, AutoOffsetReset: mq.ResetEarliest}))(t)
		require.NoError(t, must(client.NewProducer(mq.ProducerConfig{TransactionalID: "teller"}))(t).Transact(ctx, func(tx *mq.Transaction) error {
			for _, err := range tx.Records(member) {
				return err
			}
			return nil
		}))
		require.Len(t, must(client.CommittedOffsets(ctx, "in-a-transaction"))(t), 1)
		require.NoError(t, member.Close())
		before := frames(t, must(writeWhile(t, client, backup.Config{}, func() {}))(t))
		time.Sleep(time.Second)
		require.NoError(t, client.DeleteTopics(ctx, "deleted", "replaced", "refilled"))
		fill(t, client, "replaced", 1)
		fill(t, client, "refilled", 5)
		stone := zklayout.Tombstone{Topic: "refilled", ID: zklayout.ID{1}, Replicas: [][]int32{{2}}} // broker 2 never confirms it
		must(connectZK(t, c.Ensemble()).Create(ctx, zklayout.TombstonePath(stone.ID), zklayout.EncodeTombstone(stone), zk.Persistent))(t)
		after := frames(t, must(writeWhile(t, client, backup.Config{}, func() {}))(t))

		pick := func(all []frame, offsets bool) (picked []frame) {
			inOffsets := false
			for _, f := range all {
				if f.kind == backupfile.KindPartition {
					inOffsets = bytes.Contains(f.payload, []byte("__consumer_offsets"))
				}
				if inOffsets == offsets {
					picked = append(picked, f)
				}
			}
			return picked
		}
		client = restored(t, must(io.ReadAll(seal(t, append(pick(after, false), pick(before, true)...))))(t)).Connect()
		fill(t, client, "deleted", 0)
		left := must(client.CommittedOffsets(ctx, "plain"))(t)
		require.Len(t, left, 1)
		require.EqualValues(t, 42, left[mq.TopicPartition{Topic: "a"}].Offset, "what a client has committed stays")
		require.Empty(t, must(client.CommittedOffsets(ctx, "in-a-transaction"))(t))
	})
}

// FuzzRestore overwrites a part of one frame of the golden backup, behind the checksums.
func FuzzRestore(f *testing.F) {
	all, rng := frames(f, must(os.ReadFile(golden))(f)), rand.New(rand.NewPCG(1, 1))
	for i := range all {
		f.Add(uint8(i), uint16(rng.Uint32()), []byte{byte(rng.Uint32())})
	}
	f.Fuzz(func(t *testing.T, which uint8, at uint16, patch []byte) {
		changed := slices.Clone(all)
		target := &changed[int(which)%len(all)]
		target.payload = bytes.Clone(target.payload)
		copy(target.payload[int(at)%len(target.payload):], patch)
		_, errVerify := backup.Verify(t.Context(), seal(t, changed))
		_, err := backup.Restore(t.Context(), seal(t, changed), backup.RestoreConfig{DataDir: "data", FS: vfs.NewMem()})
		if err == nil || !strings.Contains(err.Error(), "the backup of an ensemble") {
			require.Equal(t, errVerify == nil, err == nil, "verify: %v; restore: %v", errVerify, err)
		}
	})
}

// A restore that loses power, or whose disk fails, leaves nothing that starts with less than everything.
func TestInterruptedRestore(t *testing.T) {
	stream := must(os.ReadFile(golden))(t)
	synctest.Test(t, func(t *testing.T) {
		disk, rng, changes := vfs.NewMem(), rand.New(rand.NewPCG(1, 1)), 0
		var mu sync.Mutex
		var left []*vfs.Mem
		watched := vfs.Inject(disk, func(op vfs.Op) error {
			mu.Lock()
			defer mu.Unlock()
			changes++
			if op.Changes() && changes%5 == 0 {
				left = append(left, disk.CrashClone(rng))
			}
			return nil
		})
		must(backup.Restore(t.Context(), bytes.NewReader(stream), backup.RestoreConfig{DataDir: "data", FS: watched}))(t)
		for _, failAt := range []int{changes / 4, changes / 2, changes * 3 / 4} {
			failed, n := vfs.NewMem(), 0
			_, err := backup.Restore(t.Context(), bytes.NewReader(stream), backup.RestoreConfig{DataDir: "data", FS: vfs.Inject(failed, func(op vfs.Op) error {
				mu.Lock()
				defer mu.Unlock()
				n++
				if n > failAt && op.Changes() {
					return errors.New("the disk has failed")
				}
				return nil
			})})
			require.ErrorContains(t, err, "the disk has failed")
			left = append(left, failed)
		}
		refusals := 0
		for _, disk := range left {
			if names, _ := disk.ReadDir("data/mq-1"); len(names) == 0 {
				continue
			}
			node, err := mq.StartNode(t.Context(), mq.NodeConfig{ID: 1, Hosts: []string{"a"}, Network: zk.NewMemoryNetwork(), DataDir: "data", FS: disk})
			if err != nil {
				require.ErrorContains(t, err, "a restore that has not finished")
				refusals++
				continue
			}
			require.Equal(t, []string{"1:one", "2:two"}, values(read(t, must(node.Connect(t.Context()))(t), "orders")))
			require.NoError(t, node.Close())
		}
		require.Greater(t, refusals, 10)
		_, err := mq.StartCluster(t.Context(), mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: left[len(left)/2]})
		require.ErrorContains(t, err, "a restore that has not finished")
	})
}

func TestRestoreConfigIsChecked(t *testing.T) {
	used := vfs.NewMem()
	require.NoError(t, used.MkdirAll("data/zk-1", 0o700))
	for reason, cfg := range map[string]backup.RestoreConfig{
		"DataDir is not set": {},
		"it has zk-1":        {DataDir: "data", FS: used},
		"of -1 nodes":        {DataDir: "new", FS: used, Nodes: -1},
		"node 2 is not one":  {DataDir: "new", FS: used, Node: 2},
		"need a name":        {DataDir: "new", FS: used, Node: 2, Nodes: 3},
	} {
		_, err := backup.Restore(t.Context(), bytes.NewReader(nil), cfg)
		require.ErrorContains(t, err, reason)
	}
}
