//go:build integration

package kafkacli

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// The first user comes in through ZooKeeper, and lets the second one in through the broker.
func TestSecuredCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := zk.NewMemoryNetwork()
		ens, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: 1, Network: network})
		require.NoError(t, err)
		defer ens.Close()
		sh := &shell{t: t, network: network, zookeeper: ens.Addrs()[0]}
		znodes := "acls --authorizer-properties zookeeper.connect=" + sh.zookeeper
		sh.ok("configs $Z --alter --user ad/min --add-config SCRAM-SHA-512=[password=a,b=c]")
		sh.ok(znodes + " --add --allow-principal User:ad/min --cluster --topic * --group *")
		b, err := mq.StartBroker(t.Context(), mq.Config{
			BrokerID: 1, Network: network, Zookeeper: zk.ClientConfig{Servers: ens.Addrs(), Network: network},
			Listeners: []mq.Listener{{Address: "broker:9092", SASL: &mq.SASLConfig{}}}, Authorizer: &mq.AuthorizerConfig{},
			InterBrokerSASL: &mq.SASLLogin{User: "ad/min", Password: "a,b=c"},
		})
		require.NoError(t, err)
		defer b.Close()
		sh.brokers = "broker:9092"
		login := func(user, password string) string {
			return " --command-config " + sh.file(fmt.Sprintf("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n"+
				"sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=%q password=%q;", user, password))
		}
		admin, bob := login("ad/min", "a,b=c"), login("bob", "secret")
		sh.fails("topics $Z --create --topic a", "--command-config")
		sh.ok("topics $Z --create --topic a" + admin)
		require.Equal(t, 1, sh.run("topics $B --list"+bob).status)
		sh.ok("configs $B --alter --user bob --add-config SCRAM-SHA-512=[iterations=4100,password=secret]" + admin)
		sh.ok("configs $B --alter --user bob --add-config producer_byte_rate=20000000" + admin)
		require.Equal(t, "Quota configs for user-principal 'bob' are producer_byte_rate=2.0E7\nSCRAM credential configs for user-principal 'bob' are SCRAM-SHA-512=iterations=4100\n",
			sh.ok("configs $B --describe --user bob"+admin))
		sh.ok("configs $B --alter --group a/b --add-config consumer.session.timeout.ms=50000" + admin)
		require.Contains(t, sh.ok("configs $B --describe --entity-type groups"+admin), "Dynamic configs for group a/b are:\n  consumer.session.timeout.ms=50000 ")
		require.Empty(t, sh.ok("configs $B --describe --entity-type groups"+bob))

		const produce, grant = "console-producer $B --topic a --sync", " --allow-principal User:bob --producer --consumer --topic a --group g"
		sh.fails(produce+bob, "TOPIC_AUTHORIZATION_FAILED", "refused")
		sh.fails("acls $B --add"+grant+bob, "ClusterAuthorizationException")
		sh.ok("acls $B --add" + grant + admin)
		sh.ok(produce+bob, "allowed")
		require.Equal(t, "allowed\n", sh.ok("console-consumer $B --topic a --group g --from-beginning --max-messages 1"+bob))
		require.Contains(t, sh.run("console-consumer $B --topic a --group other --timeout-ms 9000"+bob).stderr, "GROUP_AUTHORIZATION_FAILED")
		require.Equal(t, words(sh.ok(znodes+" --list")), words(sh.ok("acls $B --list"+admin)))

		sh.fails("acls $B --remove --topic a"+admin, "there is no answer")
		sh.ok("acls $B --remove --topic a"+admin, "n")
		sh.ok(produce+bob, "still allowed")
		sh.ok(znodes+" --remove --topic a", "y")
		sh.fails(produce+bob, "TOPIC_AUTHORIZATION_FAILED", "refused")
	})
}

// The tool lists and changes ACLs that a killed broker has left in a journal.
func TestACLsInAJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, network := t.Context(), zk.NewMemoryNetwork()
		ens, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, Network: network})
		require.NoError(t, err)
		defer ens.Close()
		b, err := mq.StartBroker(ctx, mq.Config{
			BrokerID: 1, Network: network, Zookeeper: zk.ClientConfig{Servers: ens.Addrs(), Network: network},
			Listeners: []mq.Listener{{Address: "broker:9092"}}, Authorizer: &mq.AuthorizerConfig{SuperUsers: []string{"User:ANONYMOUS"}},
		})
		require.NoError(t, err)
		defer b.Close()
		sh := &shell{t: t, network: network, zookeeper: ens.Addrs()[0], brokers: "broker:9092"}
		for _, user := range []string{strings.Repeat("x", 17000), "ann", "bob", "eve"} {
			sh.ok("acls $B --add --topic a --deny-principal User:" + user)
		}
		sh.ok("acls $B --remove --force --topic a --deny-principal User:ann")
		want := words(sh.ok("acls $B --list"))
		require.NoError(t, b.Close())
		c, err := ens.Connect(ctx)
		require.NoError(t, err)
		defer c.Close()
		journals := func() []string {
			names, _, err := c.Children(ctx, strings.TrimSuffix(aclJournals, "/"))
			require.NoError(t, err)
			return names
		}
		require.Len(t, journals(), 1)

		znodes := "acls --authorizer-properties zookeeper.connect=" + sh.zookeeper
		require.Equal(t, want, words(sh.ok(znodes+" --list")))
		sh.ok(znodes + " --remove --force --topic a --deny-principal User:bob")
		require.Empty(t, journals())
		value, _, err := c.Get(ctx, "/kafka-acl/Topic/a")
		require.NoError(t, err)
		require.Equal(t, 2, strings.Count(string(value), "principal"))
		require.Contains(t, string(value), "User:eve")
	})
}

func TestPasswordsInZookeeperArePrivate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := zk.NewMemoryNetwork()
		ens, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: 1, Network: network, Server: zk.Config{SASLUsers: map[string]string{"kafka": "secret"}}})
		require.NoError(t, err)
		defer ens.Close()
		sh := &shell{t: t, network: network, zookeeper: ens.Addrs()[0]}
		sh.vars = map[string]string{"KAFKA_OPTS": "-Xmx1g -Djava.security.auth.login.config=" +
			sh.file(`Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="kafka" password="secret"; };`)}
		sh.ok("configs $Z --alter --user u --add-config SCRAM-SHA-256=[password=p]")
		sh.fails("configs $Z/missing --alter --user u --add-config SCRAM-SHA-256=[password=p]", "chroot")
		require.Contains(t, sh.ok("configs $Z --describe --entity-type users"), "stored_key=")
		sh.vars = nil
		sh.fails("configs $Z --describe --user u", zk.ErrNoAuth.Error())
	})
}
