package security

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

func oneOf[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

func randomACLRequest(rng *rand.Rand) kmsg.Request {
	version := int16(1 + rng.IntN(3))
	c := kmsg.CreateACLsRequestCreation{
		ResourceType: oneOf[kmsg.ACLResourceType](rng, 2, 2, 3, 4, 5), ResourceName: oneOf(rng, "a", "ab", "*", "kafka-cluster", "ä b", ""),
		ResourcePatternType: oneOf[kmsg.ACLResourcePatternType](rng, 3, 4), Principal: oneOf(rng, "User:x", "User:CN=y,O=z"), Host: oneOf(rng, "*", "10.0.0.1"),
		Operation: oneOf[kmsg.ACLOperation](rng, 2, 3, 10, 12), PermissionType: oneOf[kmsg.ACLPermissionType](rng, 2, 3),
	}
	f := kmsg.DeleteACLsRequestFilter{
		ResourceType: oneOf(rng, c.ResourceType, 1), ResourceName: oneOf(rng, new("a"), new("abc"), new("*"), nil), ResourcePatternType: oneOf(rng, c.ResourcePatternType, 1, 2),
		Principal: oneOf(rng, &c.Principal, nil), Host: oneOf(rng, &c.Host, nil), Operation: oneOf(rng, c.Operation, 1), PermissionType: oneOf(rng, c.PermissionType, 1),
	}
	create := &kmsg.CreateACLsRequest{Version: oneOf(rng, version, version, 0), Creations: []kmsg.CreateACLsRequestCreation{c}}
	return oneOf[kmsg.Request](rng, create, create, &kmsg.DeleteACLsRequest{Version: version, Filters: []kmsg.DeleteACLsRequestFilter{f}}, &kmsg.DescribeACLsRequest{
		Version: oneOf(rng, version, version, 0), ResourceType: f.ResourceType, ResourceName: f.ResourceName, ResourcePatternType: f.ResourcePatternType,
		Principal: f.Principal, Host: f.Host, Operation: f.Operation, PermissionType: f.PermissionType,
	})
}

func randomQuotaRequest(rng *rand.Rand) kmsg.Request {
	describe := &kmsg.DescribeClientQuotasRequest{Version: int16(rng.IntN(2)), Strict: rng.IntN(2) == 0}
	entry := kmsg.AlterClientQuotasRequestEntry{Ops: []kmsg.AlterClientQuotasRequestEntryOp{{
		Key:   oneOf(rng, "producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate", "connection_creation_rate", "other"),
		Value: oneOf(rng, 1e9, 2e9, 1e9+0.5),
	}}}
	for kind := range strings.FieldsSeq(oneOf(rng, "user", "user", "client-id", "user client-id", "ip", "ip user", "", "team")) {
		name := oneOf(rng, new("x"), new("CN=y z,*~/ü"), nil)
		if kind == "ip" {
			name = oneOf(rng, new("10.0.0.1"), nil)
		}
		entry.Ops[0].Remove = kind != "ip" && strings.HasSuffix(entry.Ops[0].Key, "byte_rate") && rng.IntN(2) == 0
		entry.Entity = append(entry.Entity, kmsg.AlterClientQuotasRequestEntryEntity{Type: kind, Name: name})
		component := kmsg.DescribeClientQuotasRequestComponent{EntityType: kind, Match: name}
		if name == nil {
			component.MatchType = oneOf(rng, kmsg.QuotasMatchTypeDefault, kmsg.QuotasMatchTypeAny)
		}
		describe.Components = append(describe.Components, component)
	}
	return oneOf[kmsg.Request](rng, describe, &kmsg.AlterClientQuotasRequest{Version: describe.Version, Entries: []kmsg.AlterClientQuotasRequestEntry{entry}, ValidateOnly: rng.IntN(5) == 0})
}

func randomUserRequest(rng *rand.Rand) kmsg.Request {
	describe, alter := &kmsg.DescribeUserSCRAMCredentialsRequest{}, &kmsg.AlterUserSCRAMCredentialsRequest{}
	for range rng.IntN(3) {
		describe.Users = append(describe.Users, kmsg.DescribeUserSCRAMCredentialsRequestUser{Name: oneOf(rng, "x", "nobody", "CN=y z,*~/ü")})
	}
	u := kmsg.AlterUserSCRAMCredentialsRequestUpsertion{
		Name: oneOf(rng, "x", "x", "CN=y z,*~/ü", ""), Mechanism: oneOf[int8](rng, 1, 2, 1, 2, 0), Iterations: 4096, Salt: []byte("salt"), SaltedPassword: []byte("salted"),
	}
	which := rng.IntN(4)
	if which <= 1 {
		alter.Deletions = append(alter.Deletions, kmsg.AlterUserSCRAMCredentialsRequestDeletion{Name: u.Name, Mechanism: u.Mechanism})
	} else {
		u.Iterations = oneOf[int32](rng, 4096, 16384, 4095, 16385)
	}
	if which >= 1 {
		alter.Upsertions = append(alter.Upsertions, u)
	}
	return oneOf[kmsg.Request](rng, describe, alter, alter)
}

// unordered prints a value without the order of its lists, and without messages.
func unordered(v reflect.Value) string {
	var parts []string
	switch v = reflect.Indirect(v); v.Kind() {
	case reflect.Struct:
		for f, field := range v.Fields() {
			if f.Name != "UnknownTags" && f.Name != "ErrorMessage" {
				parts = append(parts, f.Name+":"+unordered(field))
			}
		}
	case reflect.Slice:
		for i := range v.Len() {
			parts = append(parts, unordered(v.Index(i)))
		}
		slices.Sort(parts)
	case reflect.Invalid:
		return "null"
	default:
		return fmt.Sprint(v)
	}
	return fmt.Sprint(parts)
}

// compareAdministration sends both brokers the same random requests about ACLs, quotas and users, and compares the answers, and then the znodes.
func compareAdministration(t *testing.T, ours, apache *securedBroker) {
	rng, askOurs, askApache := rand.New(rand.NewPCG(1, 2)), ours.rawAs(t, "root"), apache.rawAs(t, "root")
	for _, s := range []*securedBroker{ours, apache} {
		defer func() {
			_, err := s.root.DeleteACLs(t.Context(), mq.ACLFilter{})
			require.NoError(t, err)
		}()
	}
	told := map[int16]int{}
	for i := range 1500 {
		req := oneOf(rng, randomACLRequest, randomQuotaRequest, randomUserRequest)(rng)
		want, got := unordered(reflect.ValueOf(askApache(req))), unordered(reflect.ValueOf(askOurs(req)))
		if want != got && told[req.Key()] < 8 {
			told[req.Key()]++
			t.Errorf("request %d: %T %s\nApache %s\nours   %s", i, req, unordered(reflect.ValueOf(req)), want, got)
		}
	}
	require.Equal(t, apache.securityZnodes(t), ours.securityZnodes(t))
}

// securityZnodes lists what the znodes of ACLs, users and quotas say, a line for each ACL and key.
func (s *securedBroker) securityZnodes(t *testing.T) (lines []string) {
	ctx := harness.Context(t)
	c, err := zk.Connect(ctx, zk.ClientConfig{Servers: []string{s.zookeeper}})
	require.NoError(t, err)
	defer c.Close()
	for paths := strings.Fields("/kafka-acl /kafka-acl-extended /config/users /config/clients /config/ips"); len(paths) > 0; paths = paths[1:] {
		data, _, err := c.Get(ctx, paths[0])
		require.NoError(t, err)
		var value struct {
			Version int
			ACLs    []map[string]string
			Config  map[string]string
		}
		require.True(t, len(data) == 0 || json.Unmarshal(data, &value) == nil)
		for _, a := range value.ACLs {
			lines = append(lines, fmt.Sprintln(paths[0], value.Version, a))
		}
		for key, text := range value.Config {
			if n, err := strconv.ParseFloat(text, 64); err == nil && (key == "request_percentage" || key == "controller_mutation_rate") {
				text = fmt.Sprint(n)
			}
			lines = append(lines, fmt.Sprintln(paths[0], value.Version, key, text))
		}
		children, _, err := c.Children(ctx, paths[0])
		require.NoError(t, err)
		for _, child := range children {
			paths = append(paths, paths[0]+"/"+child)
		}
	}
	require.Greater(t, len(lines), 20)
	slices.Sort(lines)
	return lines
}

// useTools adds users and ACLs by Kafka's tools, through the broker and straight into ZooKeeper, sees that they count, and returns what the tools print.
func (s *securedBroker) useTools(t *testing.T) []string {
	jars := harness.MavenJars(t, "kafka-3.9.1", strings.ReplaceAll(harness.KafkaPOM, "2.7.1", "3.9.1"))
	root := attempt{listener: "LOGIN", mechanism: "PLAIN", user: "root", secret: "r"}
	broker := "--bootstrap-server " + s.addrs["LOGIN"] + " --command-config " + s.write(t, "root.properties", s.javaProperties(t, root))
	var printed string
	run := func(class, args string) {
		printed += harness.KafkaCommand(t, jars, "kafka.admin."+class, strings.Fields(args)...)
	}
	require.NoError(t, s.root.CreateTopic(harness.Context(t), mq.TopicSpec{Name: "tools"}))
	expect := func(user, want string) {
		a := attempt{listener: "LOGIN", mechanism: "SCRAM-SHA-512", user: user, secret: "pw", action: "produce", topic: "tools"}
		harness.Eventually(t, user+": "+want, func() bool { return outcomeOfAttempt(s.tryOurs(t, a)) == want })
	}
	for user, via := range map[string][2]string{"tina": {broker, broker}, "zack": {"--zookeeper " + s.zookeeper, "--authorizer-properties zookeeper.connect=" + s.zookeeper}} {
		expect(user, "login")
		run("ConfigCommand", via[0]+" --alter --entity-type users --entity-name "+user+" --add-config SCRAM-SHA-512=[iterations=8192,password=pw]")
		expect(user, "topic")
		run("AclCommand", via[1]+" --add --allow-principal User:"+user+" --producer --topic too --resource-pattern-type prefixed")
		expect(user, "ok")
	}
	printed = ""
	run("AclCommand", "--authorizer-properties zookeeper.connect="+s.zookeeper+" --list --topic tools --resource-pattern-type match")
	run("AclCommand", broker+" --remove --force --allow-principal User:zack --producer --topic too --resource-pattern-type prefixed")
	expect("zack", "topic")
	run("AclCommand", broker+" --list --principal User:tina")
	run("ConfigCommand", broker+" --alter --entity-type users --entity-name zack --add-config producer_byte_rate=1024")
	run("ConfigCommand", broker+" --describe --entity-type users --entity-name zack")
	require.Contains(t, printed, "principal=User:tina")
	require.Contains(t, printed, "SCRAM-SHA-512=iterations=8192")
	return toolLines(printed)
}
