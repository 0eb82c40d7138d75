package faults

import (
	"crypto/rand"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/go-stomp/stomp/v3"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testmqtt"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// upgradeClosed replaces the three nodes of a closed cluster, with their gateways, one at a time. After each step its
// users do their work through every node.
func upgradeClosed(t *testing.T, old, now build) {
	c := newClosedCluster(t, old)
	for _, n := range c.nodes {
		c.start(n, old)
	}
	c.awaitHealth()
	admin := c.addUsers()
	auditorReaches := func(topic string) bool {
		allowed, err := admin.AuthorizedOperations(t.Context(), "User:auditor", topic)
		require.NoError(t, err)
		return slices.Contains(allowed, mq.ACLRead)
	}
	c.work()

	for i, n := range c.nodes {
		body := fmt.Sprint("before step ", i)
		c.leaveMessages(n, body)
		n.Stop(t)
		c.start(n, now)
		c.awaitHealth()
		c.takeMessages(n, body)
		c.work()
	}

	testwait.Within(t, harness.ProgramPatience, "the private topics are closed", func() bool { return !auditorReaches("amqp--letters") })
	require.False(t, auditorReaches("amqp--relay"))
	require.True(t, auditorReaches("amqp.pay"))
	require.True(t, auditorReaches("mqtt.retained"))
	c.work()
}

// closedCluster is set up as the manual's page on logins says.
type closedCluster struct {
	*testing.T
	dir   string
	ca    *testcert.Authority
	hosts []string
	nodes []*closedNode
}

type closedNode struct {
	*harness.Program
	args                              []string
	log                               string
	kafka, metrics, mqtt, amqp, stomp string // addresses
}

const closedProperties = `listeners=SSL://:%d,SASL_SSL://127.0.0.1:%d
security.inter.broker.protocol=SSL
listener.name.ssl.ssl.client.auth=required
ssl.keystore.location=%s
ssl.truststore.location=%s
ssl.principal.mapping.rules=RULE:^CN=([^,]+),.*$/$1/
sasl.enabled.mechanisms=SCRAM-SHA-512
authorizer.class.name=kafka.security.authorizer.AclAuthorizer
super.users=User:node;User:admin
zookeeper.set.acl=true
java.security.auth.login.config=%s
`

const closedJAAS = `Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="kafka" password="ensemble"; };
KafkaServer { org.apache.kafka.common.security.scram.ScramLoginModule required; };
`

func newClosedCluster(t *testing.T, b build) *closedCluster {
	c := &closedCluster{T: t, dir: t.TempDir()}
	c.ca = testcert.New(c.dir)
	key, jaas := c.ca.Issue("node", "127.0.0.1"), c.write("jaas.conf", closedJAAS)

	hash := exec.CommandContext(t.Context(), b.vivarium, "mqtt-user", "attic")
	hash.Stdin = strings.NewReader("secret")
	user, err := hash.Output()
	require.NoError(t, err)
	devices := c.write("mqtt.conf", string(user)+"allow attic both rooms/#\n")

	for _, id := range []string{"1", "2", "3"} {
		ports := harness.FreePorts(t, 8)
		at := func(i int) string { return fmt.Sprint("127.0.0.1:", ports[i]) }
		n := &closedNode{log: filepath.Join(c.dir, id+".log"), kafka: at(0), metrics: at(4), mqtt: at(5), amqp: at(6), stomp: at(7)}
		n.args = []string{
			"node", "-id", id, "-data", filepath.Join(c.dir, id), "-tls-cert", key, "-tls-ca", c.ca.File,
			"-kafka-config", c.write(id+".properties", fmt.Sprintf(closedProperties, ports[0], ports[3], key, c.ca.File, jaas)),
			"-metrics", n.metrics, "-mqtt", n.mqtt, "-mqtt-config", devices, "-amqp", n.amqp, "-stomp", n.stomp,
		}
		c.hosts = append(c.hosts, fmt.Sprintf("%s:%d:%d", n.kafka, ports[1], ports[2]))
		c.nodes = append(c.nodes, n)
	}
	return c
}

func (c *closedCluster) write(name, text string) string {
	path := filepath.Join(c.dir, name)
	require.NoError(c, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func (c *closedCluster) start(n *closedNode, b build) {
	n.Program = harness.StartProgram(c.T, n.log, b.vivarium, append(n.args, "-hosts", strings.Join(c.hosts, ","))...)
}

func (c *closedCluster) awaitHealth() {
	for _, n := range c.nodes {
		require.True(c, n.Serves(c.T), n.Said())
		for _, probe := range []string{"/ready", "/health"} {
			testwait.Within(c, harness.ProgramPatience, n.metrics+probe, func() bool {
				resp, err := http.Get("http://" + n.metrics + probe)
				require.NoError(c, err)
				defer resp.Body.Close()
				return resp.StatusCode == http.StatusOK
			})
		}
	}
}

// addUsers gives bank the default virtual host, and lets auditor read every topic. It returns a super user's client.
func (c *closedCluster) addUsers() *mq.Client {
	secure, err := mq.TLSStores{KeyStore: c.ca.Issue("admin"), TrustStore: c.ca.File}.Load()
	require.NoError(c, err)
	admin, err := mq.Connect(c.Context(), mq.ClientConfig{Seeds: []string{c.nodes[0].kafka}, TLS: secure})
	require.NoError(c, err)
	c.Cleanup(func() { _ = admin.Close() })

	require.NoError(c, admin.CreateACLs(c.Context(),
		mq.ACL{Principal: "User:bank", Operation: mq.ACLAll, Resource: mq.ACLTopic, Name: "amqp.", Pattern: mq.ACLPrefixed},
		mq.ACL{Principal: "User:bank", Operation: mq.ACLAll, Resource: mq.ACLGroup, Name: "amqp.", Pattern: mq.ACLPrefixed},
		mq.ACL{Principal: "User:auditor", Operation: mq.ACLRead, Resource: mq.ACLTopic, Name: "*"}))
	require.NoError(c, admin.SetSCRAMPassword(c.Context(), mq.SCRAMUser{Name: "bank"}, "secret"))

	for id := range int32(len(c.nodes)) {
		testwait.Within(c, harness.ProgramPatience, "every broker knows the user", func() bool {
			resp, err := admin.RoundTrip(c.Context(), id+1, &kmsg.DescribeUserSCRAMCredentialsRequest{})
			return err == nil && len(resp.(*kmsg.DescribeUserSCRAMCredentialsResponse).Results) > 0
		})
	}
	return admin
}

// work sends through each node, and receives through the next. An expired message takes the way through amqp--letters,
// and one for an exclusive queue that through amqp--relay.
func (c *closedCluster) work() {
	for i, n := range c.nodes {
		next := c.nodes[(i+1)%len(c.nodes)]
		c.withChannel(next, func(ch *amqp.Channel) {
			own, err := ch.QueueDeclare("", false, true, true, false, nil)
			require.NoError(c, err)
			c.sendBySTOMP(n, own.Name, "relayed")
			c.expect(ch, own.Name, "relayed")
		})

		body := rand.Text()
		c.leaveMessages(n, body)
		c.takeMessages(next, body)
	}
}

// leaveMessages stores a message that will expire into the queue pay, and one for an absent device.
func (c *closedCluster) leaveMessages(n *closedNode, body string) {
	c.withChannel(n, func(ch *amqp.Channel) {
		_, err := ch.QueueDeclare("pay", true, false, false, false, nil)
		require.NoError(c, err)
		_, err = ch.QueueDeclare("wait", true, false, false, false, amqp.Table{"x-message-ttl": 100, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "pay"})
		require.NoError(c, err)
	})
	c.sendBySTOMP(n, "wait", body)

	panel := c.device(n, "panel")
	panel.Subscribe("rooms/#")
	panel.Disconnect()
	sensor := c.device(n, "sensor")
	require.Zero(c, sensor.Publish("rooms/attic", body))
	sensor.Disconnect()
}

func (c *closedCluster) takeMessages(n *closedNode, body string) {
	c.withChannel(n, func(ch *amqp.Channel) { c.expect(ch, "pay", body) })

	panel := c.device(n, "panel")
	require.Contains(c, panel.Receive(), body)
	panel.Disconnect()
}

func (c *closedCluster) withChannel(n *closedNode, use func(*amqp.Channel)) {
	conn, err := amqp.Dial("amqp://bank:secret@" + n.amqp)
	require.NoError(c, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(c, err)
	use(ch)
}

// expect takes messages up to one with that body. A restart may have repeated an earlier dead letter.
func (c *closedCluster) expect(ch *amqp.Channel, queue, body string) {
	testwait.Within(c, harness.ProgramPatience, queue+" has "+body, func() bool {
		m, _, err := ch.Get(queue, true)
		require.NoError(c, err)
		return string(m.Body) == body
	})
}

func (c *closedCluster) sendBySTOMP(n *closedNode, queue, body string) {
	conn, err := stomp.Dial("tcp", n.stomp, stomp.ConnOpt.Login("bank", "secret"))
	require.NoError(c, err)
	require.NoError(c, conn.Send("/amq/queue/"+queue, "text/plain", []byte(body), stomp.SendOpt.Receipt))
	require.NoError(c, conn.Disconnect())
}

func (c *closedCluster) device(n *closedNode, id string) *testmqtt.Client {
	conn, err := net.Dial("tcp", n.mqtt)
	require.NoError(c, err)
	client := testmqtt.Connect(c, conn, id, "attic", "secret")
	require.Zero(c, client.Connack.Code)
	return client
}
