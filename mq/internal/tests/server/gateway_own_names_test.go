//go:build integration

package server_test

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/internal/testtools/testmqtt"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/mq/periodic"
	"github.com/vivarium-go/vivarium/zk"
)

// ownName is a name or a pattern in the manual's table.
type ownName struct{ kind, pattern, reachedBy string }

func readOwnNames(t *testing.T) (table []ownName) {
	page, err := os.ReadFile("../../../docs/reference/rights.md")
	require.NoError(t, err)
	for _, row := range regexp.MustCompile(`(?m)^\| (topic|group|znode) \| (.*) \| .* \| (.*) \|`).FindAllStringSubmatch(string(page), -1) {
		for pattern := range strings.SplitSeq(row[2], ", ") {
			table = append(table, ownName{row[1], strings.Trim(pattern, "`"), row[3]})
		}
	}
	return table
}

// The table lists all that a closed node has after its features were used, and tells the truth about each name.
func TestOwnNames(t *testing.T) {
	table := readOwnNames(t)
	synctest.Test(t, func(t *testing.T) {
		n := startClosedNode(t)
		n.useQueues()
		n.useGateways()
		testwait.Sleep(15 * time.Second)

		names := n.inventory()
		for _, row := range table {
			if row.kind != "znode" {
				names[row.kind] = append(names[row.kind], strings.NewReplacer("priority*", "priority1", "*", "jobs").Replace(row.pattern))
			}
		}
		walk := func(kind string, check func(name, reachedBy string)) {
			require.NotEmpty(t, names[kind])
			for _, name := range names[kind] {
				i := slices.IndexFunc(table, func(row ownName) bool {
					matches, _ := path.Match(row.pattern, name)
					return matches && row.kind == kind
				})
				require.NotEqual(t, -1, i, "the table lacks the %s %s", kind, name)
				check(name, table[i].reachedBy)
			}
		}

		walk("znode", func(name, reachedBy string) { n.checkTree(name, reachedBy == "no login") })
		n.grant(mq.ACL{Principal: "User:*", Resource: mq.ACLTopic, Name: "jobs", Permission: mq.ACLDeny})
		for kind, resource := range map[string]mq.ACLResource{"topic": mq.ACLTopic, "group": mq.ACLGroup} {
			walk(kind, func(name, reachedBy string) {
				require.Equal(t, reachedBy == "its ACLs", n.reaches("stranger", resource, name), "%s without any ACL", name)
			})
			n.grant(mq.ACL{Principal: "User:wildcard", Resource: resource, Name: "*"})
			walk(kind, func(name, reachedBy string) {
				n.grant(mq.ACL{Principal: "User:prefix", Resource: resource, Name: name[:2], Pattern: mq.ACLPrefixed})
				n.grant(mq.ACL{Principal: "User:literal", Resource: resource, Name: name})
				require.False(t, n.reaches("stranger", resource, name), name)
				require.Equal(t, reachedBy == "its ACLs", n.reaches("wildcard", resource, name), name)
				require.Equal(t, reachedBy == "its ACLs", n.reaches("prefix", resource, name), name)
				require.Equal(t, reachedBy != "a permission on every topic", n.reaches("literal", resource, name), name)
			})
		}
	})
}

// closedNode has closed znodes, and an authorizer that opens what has no ACL. Every user's password is "secret".
type closedNode struct {
	*testing.T
	node       *mq.Node
	network    mq.Network
	login      zk.ClientConfig
	admin      *mq.Client
	owner, app *zk.Client
}

func startClosedNode(t *testing.T) *closedNode {
	n := &closedNode{T: t, network: zk.NewMemoryNetwork(), login: zk.ClientConfig{SASL: &zk.SASLLogin{User: "kafka", Password: "secret"}}}
	users := &mq.SASLConfig{Mechanisms: []string{"PLAIN"}, PlainPassword: func(string) (string, bool) { return "secret", true }}
	n.node = closing[*mq.Node](t)(mq.StartNode(t.Context(), mq.NodeConfig{
		ID: 1, Hosts: []string{"mq"}, Network: n.network, DataDir: t.TempDir(),
		Broker: mq.Config{
			Listeners:  []mq.Listener{{}, {Address: "mq:9094", SASL: users}},
			Authorizer: &mq.AuthorizerConfig{SuperUsers: []string{"User:ANONYMOUS"}, AllowEveryoneIfNoACLFound: true},
			Zookeeper:  n.login, ZookeeperSetACL: true,
		},
	}))
	n.admin = closing[*mq.Client](t)(n.node.Connect(t.Context()))

	cfg := n.node.ZookeeperConfig()
	n.app = closing[*zk.Client](t)(zk.Connect(t.Context(), cfg))
	cfg.SASL = n.login.SASL
	n.owner = closing[*zk.Client](t)(zk.Connect(t.Context(), cfg))
	return n
}

// closing returns a function that takes a constructor's results, and closes the value when the test ends.
func closing[C io.Closer](t *testing.T) func(C, error) C {
	return func(c C, err error) C {
		t.Helper()
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
}

func (n *closedNode) useQueues() {
	ctx := n.Context()
	queue := closing[*mq.Queue](n.T)(n.admin.NewQueue(queueseam.Bare(mq.QueueConfig{Name: "jobs", Topic: "jobs", Priorities: 2})))
	require.NoError(n, queue.Declare(ctx))
	require.NoError(n, queue.Send(ctx, &mq.Message{Delay: time.Second}))

	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	require.NoError(n, periodic.Run(ctx, n.admin, queue, periodic.Config{Name: "nightly", Every: 2 * time.Second}))
}

func (n *closedNode) useGateways() {
	ctx := n.Context()
	dial := func(address string) net.Conn {
		return closing[net.Conn](n.T)(n.network.DialContext(ctx, "tcp", address))
	}

	devices := closing[*mqtt.Gateway](n.T)(mqtt.Start(ctx, mqtt.Config{Node: n.node, Zookeeper: n.login, Network: n.network, Address: "mq:1883"}))
	device := testmqtt.Connect(n, dial(devices.Addr()), "device", "", "")
	device.Retain("rooms/attic", "31")
	device.Subscribe("$share/workers/#")

	queues := closing[*amqp.Gateway](n.T)(amqp.Start(ctx, amqp.Config{Node: n.node, Zookeeper: n.login, Network: n.network, Address: "mq:5672"}))
	client := testamqp.Connect(n, dial(queues.Addr()), "shop", "secret")
	arguments := amqpfield.Table{{Name: "x-dead-letter-exchange", Value: amqpfield.String("amq.direct")}}
	testamqp.Call[*frame.QueueDeclareOK](client, &frame.QueueDeclare{Queue: "orders", Durable: true, Arguments: arguments.Append(nil)})
	client.Consume("orders")
}

// inventory returns the topics, the groups and the children of the root, without the test's own queue.
func (n *closedNode) inventory() map[string][]string {
	names := map[string][]string{}
	add := func(kind, name string) {
		if name != "jobs" {
			names[kind] = append(names[kind], name)
		}
	}

	topics, _, err := n.owner.Children(n.Context(), "/brokers/topics")
	require.NoError(n, err)
	for _, topic := range topics {
		add("topic", topic)
	}
	groups, err := n.admin.RoundTrip(n.Context(), 1, &kmsg.ListGroupsRequest{Version: 5})
	require.NoError(n, err)
	for _, group := range groups.(*kmsg.ListGroupsResponse).Groups {
		add("group", group.Group)
	}
	roots, _, err := n.owner.Children(n.Context(), "/")
	require.NoError(n, err)
	for _, root := range roots {
		add("znode", "/"+root)
	}

	require.Subset(n, names["topic"], []string{"amqp--letters", "mqtt.retained", "periodic.nightly", "__delayed_messages"})
	require.Contains(n, names["group"], "amqp--letters")
	return names
}

// checkTree requires that an application can read all znodes of a tree, or none.
func (n *closedNode) checkTree(root string, readable bool) {
	_, _, err := n.app.Get(n.Context(), root)
	require.Equal(n, readable, !errors.Is(err, zk.ErrNoAuth), root)

	children, _, err := n.owner.Children(n.Context(), root)
	require.NoError(n, err)
	for _, child := range children {
		n.checkTree(root+"/"+child, readable)
	}
}

func (n *closedNode) grant(entry mq.ACL) {
	entry.Operation = mq.ACLAll
	require.NoError(n, n.admin.CreateACLs(n.Context(), entry))
	synctest.Wait()
}

// reaches reports whether a user may read a topic, or a group's configuration.
func (n *closedNode) reaches(user string, resource mq.ACLResource, name string) bool {
	login := &mq.SASLLogin{Mechanism: "PLAIN", User: user, Password: "secret"}
	client, err := mq.Connect(n.Context(), mq.ClientConfig{Seeds: []string{"mq:9094"}, Network: n.network, SASL: login})
	require.NoError(n, err)
	defer client.Close()

	if resource == mq.ACLGroup {
		_, err := client.DescribeGroupConfigs(n.Context(), name)
		require.NoError(n, gateway.Ignore(err, mq.ErrGroupAuthorizationFailed))
		return err == nil
	}
	allowed, err := client.AuthorizedOperations(n.Context(), "", name)
	require.NoError(n, err)
	return slices.Contains(allowed, mq.ACLRead)
}
