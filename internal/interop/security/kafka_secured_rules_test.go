package security

import (
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// accessCase is a request about the topic, group or transactional id "yes", and wherever it has a list of them about "no" too. It changes nothing if it is let through.
type accessCase struct {
	key kmsg.Key
	// needs are the permissions whose denial gets "yes" refused, whatever else the user may do.
	needs    string
	variant  string
	set      map[string]any // values of fields by name, at any depth; nil is the zero value
	from, to int16          // versions; to 0: all
}

var accessCases = []accessCase{
	{key: kmsg.Produce, needs: "TOPIC.WRITE", from: 3, set: map[string]any{"Acks": 1}},
	{key: kmsg.Produce, needs: "TOPIC.WRITE TRANSACTIONAL_ID.WRITE", variant: "transaction", from: 3, set: map[string]any{"Acks": 1, "TransactionID": new("yes"), "Records": damagedBatch(16)}},
	{key: kmsg.Fetch, needs: "TOPIC.READ"},
	{key: kmsg.Fetch, needs: "CLUSTER.CLUSTER_ACTION", variant: "follower", to: 14, set: map[string]any{"ReplicaID": 9}},
	{key: kmsg.Fetch, needs: "CLUSTER.CLUSTER_ACTION", variant: "follower", from: 15, set: map[string]any{"ID": 9}},
	{key: kmsg.ListOffsets, needs: "TOPIC.DESCRIBE", set: map[string]any{"Timestamp": -1}},
	{key: kmsg.OffsetForLeaderEpoch},
	{key: kmsg.DeleteRecords, needs: "TOPIC.DELETE"},
	{key: kmsg.DescribeProducers, needs: "TOPIC.READ"},
	{key: kmsg.Metadata, needs: "TOPIC.DESCRIBE", set: map[string]any{"TopicID": nil}},
	{key: kmsg.Metadata, needs: "TOPIC.DESCRIBE", variant: "ids", from: 12, set: map[string]any{"Topic": nil}},
	{key: kmsg.Metadata, variant: "all", set: map[string]any{"Topics": nil}},
	{key: kmsg.DescribeTopicPartitions, needs: "TOPIC.DESCRIBE"},
	{key: kmsg.DescribeTopicPartitions, variant: "all", set: map[string]any{"Topics": nil}},
	{key: kmsg.CreateTopics, set: map[string]any{"NumPartitions": 1, "ReplicationFactor": 1}},
	{key: kmsg.CreateTopics, variant: "new", from: 5, set: map[string]any{"NumPartitions": 1, "ReplicationFactor": 1, "suffix": "-new"}},
	{key: kmsg.DeleteTopics, needs: "TOPIC.DELETE", set: map[string]any{"TopicID": nil}},
	{key: kmsg.DeleteTopics, needs: "TOPIC.DELETE TOPIC.DESCRIBE", variant: "ids", from: 6, set: map[string]any{"Topic": nil}},
	{key: kmsg.DeleteTopics, needs: "TOPIC.DELETE", variant: "missing", set: map[string]any{"TopicID": nil, "suffix": "-new"}},
	{key: kmsg.CreatePartitions, needs: "TOPIC.ALTER"},

	{key: kmsg.FindCoordinator, needs: "GROUP.DESCRIBE"},
	{key: kmsg.FindCoordinator, needs: "TRANSACTIONAL_ID.DESCRIBE", variant: "transaction", from: 1, set: map[string]any{"CoordinatorType": 1}},
	{key: kmsg.JoinGroup, needs: "GROUP.READ"},
	{key: kmsg.SyncGroup, needs: "GROUP.READ", set: map[string]any{"ProtocolType": new("x"), "Protocol": new("x")}},
	{key: kmsg.Heartbeat, needs: "GROUP.READ"},
	{key: kmsg.LeaveGroup, needs: "GROUP.READ"},
	{key: kmsg.ConsumerGroupHeartbeat, needs: "GROUP.READ TOPIC.DESCRIBE", set: map[string]any{"MemberEpoch": 5, "Topics": nil, "SubscribedTopicNames": []string{"yes"}}},
	{key: kmsg.ConsumerGroupDescribe, needs: "GROUP.DESCRIBE"},
	{key: kmsg.DescribeGroups, needs: "GROUP.DESCRIBE"},
	{key: kmsg.ListGroups},
	{key: kmsg.DeleteGroups, needs: "GROUP.DELETE", set: map[string]any{"suffix": "-new"}},
	{key: kmsg.OffsetCommit, needs: "GROUP.READ TOPIC.READ", set: map[string]any{"Partition": 9}},
	{key: kmsg.OffsetFetch, needs: "GROUP.DESCRIBE TOPIC.DESCRIBE", set: map[string]any{"MemberID": nil}},
	{key: kmsg.OffsetFetch, needs: "GROUP.DESCRIBE", variant: "all", from: 2, set: map[string]any{"MemberID": nil, "Topics": nil}},
	{key: kmsg.OffsetDelete, needs: "GROUP.DELETE TOPIC.READ", set: map[string]any{"Partition": 9}},

	{key: kmsg.ShareGroupHeartbeat, needs: "GROUP.READ TOPIC.DESCRIBE", set: map[string]any{"MemberEpoch": 5, "MemberID": shareMemberID, "SubscribedTopicNames": []string{"yes"}}},
	{key: kmsg.ShareGroupDescribe, needs: "GROUP.DESCRIBE"},
	{key: kmsg.ShareFetch, needs: "GROUP.READ TOPIC.READ", set: map[string]any{"MemberID": new(shareMemberID), "MaxRecords": 1, "BatchSize": 1, "Partition": 9}},
	{key: kmsg.ShareAcknowledge, needs: "GROUP.READ", set: map[string]any{"MemberID": new(shareMemberID), "ShareSessionEpoch": 9}},
	{key: kmsg.DescribeShareGroupOffsets, needs: "GROUP.DESCRIBE TOPIC.DESCRIBE", set: map[string]any{"suffix": "-new"}},
	{key: kmsg.AlterShareGroupOffsets, needs: "GROUP.READ TOPIC.READ", set: map[string]any{"GroupID": "yet", "Partition": 9}},
	{key: kmsg.DeleteShareGroupOffsets, needs: "GROUP.DELETE TOPIC.READ", set: map[string]any{"GroupID": "yet"}},

	{key: kmsg.InitProducerID, needs: "TRANSACTIONAL_ID.WRITE"},
	{key: kmsg.InitProducerID, variant: "idempotent", set: map[string]any{"TransactionalID": nil}},
	{key: kmsg.AddPartitionsToTxn, needs: "TRANSACTIONAL_ID.WRITE TOPIC.WRITE", to: 3, set: strangeProducer},
	{key: kmsg.AddPartitionsToTxn, needs: "CLUSTER.CLUSTER_ACTION", from: 4, set: strangeProducer},
	{key: kmsg.AddOffsetsToTxn, needs: "TRANSACTIONAL_ID.WRITE GROUP.READ", set: strangeProducer},
	{key: kmsg.TxnOffsetCommit, needs: "TRANSACTIONAL_ID.WRITE GROUP.READ TOPIC.READ", set: map[string]any{"Partition": 9}},
	{key: kmsg.EndTxn, needs: "TRANSACTIONAL_ID.WRITE", set: strangeProducer},
	{key: kmsg.WriteTxnMarkers, set: map[string]any{"Partitions": []int32{9}}},
	{key: kmsg.DescribeTransactions, needs: "TRANSACTIONAL_ID.DESCRIBE"},
	{key: kmsg.ListTransactions},

	{key: kmsg.DescribeCluster},
	{key: kmsg.DescribeConfigs, needs: "TOPIC.DESCRIBE_CONFIGS", set: ofTopics},
	{key: kmsg.DescribeConfigs, needs: "CLUSTER.DESCRIBE_CONFIGS", variant: "brokers", set: ofBrokers},
	{key: kmsg.DescribeConfigs, needs: "GROUP.DESCRIBE_CONFIGS", variant: "groups", set: ofGroups},
	{key: kmsg.AlterConfigs, needs: "TOPIC.ALTER_CONFIGS", set: ofTopics},
	{key: kmsg.AlterConfigs, needs: "CLUSTER.ALTER_CONFIGS", variant: "brokers", set: ofBrokers},
	{key: kmsg.IncrementalAlterConfigs, needs: "TOPIC.ALTER_CONFIGS", set: ofTopics},
	{key: kmsg.IncrementalAlterConfigs, needs: "CLUSTER.ALTER_CONFIGS", variant: "brokers", set: ofBrokers},
	{key: kmsg.IncrementalAlterConfigs, needs: "GROUP.ALTER_CONFIGS", variant: "groups", set: ofGroups},
	{key: kmsg.ElectLeaders, needs: "CLUSTER.ALTER"},
	{key: kmsg.ListConfigResources, needs: "CLUSTER.DESCRIBE_CONFIGS", set: map[string]any{"ResourceTypes": []int8{2}}},
	{key: kmsg.AlterPartitionAssignments, needs: "CLUSTER.ALTER"},
	{key: kmsg.ListPartitionReassignments, needs: "CLUSTER.DESCRIBE"},
	{key: kmsg.AlterReplicaLogDirs, needs: "CLUSTER.ALTER"},
	{key: kmsg.DescribeLogDirs, needs: "CLUSTER.DESCRIBE", from: 3},
	{key: kmsg.DescribeACLs, needs: "CLUSTER.DESCRIBE", set: noACL},
	{key: kmsg.CreateACLs, needs: "CLUSTER.ALTER", set: noACL},
	{key: kmsg.DeleteACLs, needs: "CLUSTER.ALTER", set: noACL},
	{key: kmsg.DescribeClientQuotas, needs: "CLUSTER.DESCRIBE_CONFIGS", set: map[string]any{"Strict": true}},
	{key: kmsg.AlterClientQuotas, needs: "CLUSTER.ALTER_CONFIGS"},
	{key: kmsg.DescribeUserSCRAMCredentials, needs: "CLUSTER.DESCRIBE"},
	{key: kmsg.AlterUserSCRAMCredentials, needs: "CLUSTER.ALTER", set: map[string]any{"Mechanism": 1}},
}

const shareMemberID = "AAAAAAAAAAAAAAAAAAAAAg"

var (
	strangeProducer = map[string]any{"ProducerID": 1 << 40}
	ofTopics        = map[string]any{"ResourceType": 2, "ConfigNames": []string{"x"}}
	ofBrokers       = map[string]any{"ResourceType": 4, "ResourceName": "", "alone": true}
	ofGroups        = map[string]any{"ResourceType": 32}
	noACL           = map[string]any{"ResourceType": 4, "Operation": 3, "PermissionType": 3} // of a cluster called "yes"
)

// damagedBatch has a wrong checksum.
func damagedBatch(attributes int16) []byte {
	return (&kmsg.RecordBatch{Length: 49, Magic: 2, Attributes: attributes, NumRecords: 1, ProducerID: 1 << 40}).AppendTo(nil)
}

var (
	namingFields = regexp.MustCompile(`^(Topic|TopicNames|Groups?|GroupIDs?|TransactionalIDs?|CoordinatorKeys?|Key|ResourceName|MemberID|Name)$`)
	pairedFields = regexp.MustCompile(`^(Topics|TopicNames|Groups|GroupIDs|TransactionalIDs|CoordinatorKeys|Resources)$`)
	singleFields = regexp.MustCompile(`^(Partitions|Markers|Transactions|Creations|Filters|Entries|Users|Deletions|Dirs)$`)
)

// fill sets a field of the request, for the resource of this name.
func (c *accessCase) fill(v reflect.Value, field, name string, ids map[string][16]byte) {
	suffix, _ := c.set["suffix"].(string)
	switch given, isSet := c.set[field]; {
	case isSet && given == nil:
		v.SetZero()
	case isSet:
		v.Set(reflect.ValueOf(given).Convert(v.Type()))
	case field == "TopicID":
		v.Set(reflect.ValueOf(ids[name]))
	case field == "Records":
		v.SetBytes(damagedBatch(0))
	case field == "ValidateOnly", strings.HasSuffix(field, "AuthorizedOperations"):
		v.SetBool(true)
	case v.Kind() == reflect.Struct && field != "UnknownTags":
		v.Addr().Interface().(interface{ Default() }).Default()
		for f, inner := range v.Fields() {
			c.fill(inner, f.Name, name, ids)
		}
	case v.Kind() == reflect.Slice:
		var names []string
		if pairedFields.MatchString(field) && c.set["alone"] == nil {
			names = []string{"no", "yes"}
		} else if pairedFields.MatchString(field) || singleFields.MatchString(field) {
			names = []string{name}
		}
		for i, name := range names {
			v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
			c.fill(v.Index(i), field, name, ids)
		}
	case !namingFields.MatchString(field):
	case v.Kind() == reflect.String:
		v.SetString(name + suffix)
	default:
		v.Set(reflect.ValueOf(new(name + suffix)))
	}
}

// verdictOf lists what an answer says about access: which resources it names, their codes of refusal, and the operations that it allows.
func verdictOf(v reflect.Value, path string, ids map[string][16]byte) (lines []string) {
	if v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct {
		for i := range v.Len() {
			lines = append(lines, verdictOf(v.Index(i), path, ids)...)
		}
	}
	if v.Kind() != reflect.Struct {
		return lines
	}
	for f, field := range v.Fields() {
		field = reflect.Indirect(field)
		for name, id := range ids {
			if field.Kind() == reflect.String && f.Name != "MemberID" && strings.HasPrefix(field.String(), name) && namingFields.MatchString(f.Name) {
				path += "/" + name
			} else if f.Name == "TopicID" && field.Interface() == id {
				path += "/" + name + "-id"
			}
		}
	}
	if path != "" {
		lines = append(lines, path)
	}
	for f, field := range v.Fields() {
		switch {
		case f.Name == "ConfigErrorCode" && v.FieldByName("ErrorCode").Int() != 0: // it means nothing then
		case strings.HasSuffix(f.Name, "ErrorCode") && slices.Contains([]int64{29, 30, 31, 53, 55}, field.Int()):
			lines = append(lines, fmt.Sprintf("%s:%s=%d", path, strings.TrimSuffix(f.Name, "ErrorCode"), field.Int()))
		case strings.HasSuffix(f.Name, "AuthorizedOperations") && field.Int() > 0:
			lines = append(lines, fmt.Sprintf("%s:may%016b", path, field.Int()))
		case f.Name != "UnknownTags":
			lines = append(lines, verdictOf(field, path, ids)...)
		}
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

var permissions = strings.Fields(`TOPIC.READ TOPIC.WRITE TOPIC.CREATE TOPIC.DELETE TOPIC.ALTER TOPIC.DESCRIBE TOPIC.DESCRIBE_CONFIGS TOPIC.ALTER_CONFIGS
	GROUP.READ GROUP.DELETE GROUP.DESCRIBE GROUP.DESCRIBE_CONFIGS GROUP.ALTER_CONFIGS TRANSACTIONAL_ID.WRITE TRANSACTIONAL_ID.DESCRIBE
	CLUSTER.CREATE CLUSTER.ALTER CLUSTER.DESCRIBE CLUSTER.CLUSTER_ACTION CLUSTER.DESCRIBE_CONFIGS CLUSTER.ALTER_CONFIGS CLUSTER.IDEMPOTENT_WRITE`)

// ruleUsers creates a user "only-P" for each permission P on "yes", and "but-P", who is denied that and has all others. "elsewhere" has all, from another host.
func (s *securedBroker) ruleUsers(t *testing.T) []string {
	var acls []mq.ACL
	add := func(user, host string, permission mq.ACLPermission, whats ...string) {
		for _, what := range whats {
			kind, op, _ := strings.Cut(what, ".")
			a := mq.ACL{Principal: "User:" + user, Host: host, Permission: permission, Resource: mq.ACLResource(kind), Operation: mq.ACLOperation(op)}
			if a.Resource != mq.ACLCluster {
				a.Name, a.Pattern = "ye", mq.ACLPrefixed
			}
			acls = append(acls, a)
		}
	}
	all, users := strings.Fields("TOPIC.ALL GROUP.ALL TRANSACTIONAL_ID.ALL CLUSTER.ALL"), []string{"elsewhere"}
	add("elsewhere", "127.0.0.9", mq.ACLAllow, all...)
	for _, p := range permissions {
		add("only-"+p, "127.0.0.1", mq.ACLAllow, p)
		add("but-"+p, "*", mq.ACLAllow, all...)
		add("but-"+p, "*", mq.ACLDeny, p)
		users = append(users, "only-"+p, "but-"+p)
	}
	s.grant(t, acls...)
	return users
}

// rawAs returns a function that sends requests as they are, as a user.
func (s *securedBroker) rawAs(t *testing.T, user string) func(kmsg.Request) kmsg.Response {
	nc, err := net.Dial("tcp", s.addrs["ANYBODY"])
	require.NoError(t, err)
	t.Cleanup(func() { _ = nc.Close() })
	var again func(kmsg.Request) kmsg.Response // after the broker has hung up
	ask := func(req kmsg.Request) kmsg.Response {
		if again != nil {
			return again(req)
		}
		require.NoError(t, nc.SetDeadline(time.Now().Add(time.Minute)))
		_, err := nc.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("raw")).AppendRequest(nil, req, 1))
		require.NoError(t, err)
		var size uint32
		if err := binary.Read(nc, binary.BigEndian, &size); err != nil {
			require.NotContains(t, kmsg.NameForKey(req.Key()), "SASL", err)
			t.Errorf("%s: %T %+v: %v", user, req, req, err)
			again = s.rawAs(t, user)
			return req.ResponseKind()
		}
		body, resp, header := make([]byte, size), req.ResponseKind(), 4
		_, err = io.ReadFull(nc, body)
		require.NoError(t, err)
		if resp.IsFlexible() {
			header++
		}
		require.NoError(t, resp.ReadFrom(body[header:]))
		return resp
	}
	ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "OAUTHBEARER"})
	ask(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("n,,\x01auth=Bearer " + s.token(t, user, "") + "\x01\x01")})
	return ask
}

// ruleTopics creates the topics "yes" and "no" where they are missing, and returns their ids.
func (s *securedBroker) ruleTopics(t *testing.T, root func(kmsg.Request) kmsg.Response, former map[string][16]byte) map[string][16]byte {
	ids := map[string][16]byte{}
	for _, name := range []string{"yes", "no"} {
		for deadline := time.Now().Add(time.Minute); ids[name] == [16]byte{} || ids[name] == former[name]; {
			require.True(t, time.Now().Before(deadline), "topic %s is not there", name)
			_ = s.root.CreateTopic(t.Context(), mq.TopicSpec{Name: name})
			ids[name] = root(&kmsg.MetadataRequest{Version: 11, Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}}).(*kmsg.MetadataResponse).Topics[0].TopicID
		}
	}
	return ids
}

// sent names one request.
type sent struct {
	c       *accessCase
	version int16
	user    string
}

func (s sent) String() string {
	return fmt.Sprintf("%s %s v%d as %s", s.c.key.Name(), s.c.variant, s.version, s.user)
}

// sendRules sends each case in each version that the broker has, as each user. Deletions of topics come last, and in fewer versions: they do have an effect.
func (s *securedBroker) sendRules(t *testing.T) map[sent][]string {
	root, ctx := s.rawAs(t, "root"), harness.Context(t)
	ids := s.ruleTopics(t, root, nil)
	for name := range ids {
		require.NoError(t, s.root.CommitOffsets(ctx, name, map[mq.TopicPartition]mq.CommittedOffset{{Topic: "yes"}: {}, {Topic: "no"}: {}}))
		p, err := s.root.NewProducer(mq.ProducerConfig{TransactionalID: name})
		require.NoError(t, err)
		require.NoError(t, p.Transact(ctx, func(*mq.Transaction) error { return nil }))
	}
	var first, last []sent
	users, asks := s.ruleUsers(t), map[string]func(kmsg.Request) kmsg.Response{}
	for _, k := range root(&kmsg.ApiVersionsRequest{}).(*kmsg.ApiVersionsResponse).ApiKeys {
		for i := range accessCases {
			c := &accessCases[i]
			for v := max(k.MinVersion, c.from); int16(c.key) == k.ApiKey && v <= min(k.MaxVersion, c.key.Request().MaxVersion()) && (c.to == 0 || v <= c.to); v++ {
				for _, user := range users {
					switch {
					case c.variant == "groups" && !s.configuresGroups:
					case c.key != kmsg.DeleteTopics || c.variant == "missing":
						first = append(first, sent{c, v, user})
					case v >= 5 && (strings.Contains(user, "TOPIC.DE") || user == "elsewhere"):
						last = append(last, sent{c, v, user})
					}
				}
			}
		}
	}
	verdicts := map[sent][]string{}
	for _, one := range append(first, last...) {
		if asks[one.user] == nil {
			asks[one.user] = s.rawAs(t, one.user)
		}
		req := one.c.key.Request()
		one.c.fill(reflect.ValueOf(req).Elem(), "", "yes", ids)
		req.SetVersion(one.version)
		resp := asks[one.user](req)
		verdicts[one] = verdictOf(reflect.ValueOf(resp).Elem(), "", ids)
		if deleted, ok := resp.(*kmsg.DeleteTopicsResponse); ok && one.c.variant != "missing" {
			maps.DeleteFunc(ids, func(name string, _ [16]byte) bool {
				return !slices.ContainsFunc(deleted.Topics, func(d kmsg.DeleteTopicsResponseTopic) bool { return d.ErrorCode == 0 && *d.Topic == name })
			})
			ids = s.ruleTopics(t, root, ids)
		}
	}
	return verdicts
}

// refusalOfYes is a line of a verdict that refuses the whole request, or "yes".
var refusalOfYes = regexp.MustCompile(`^(/yes(-id)?)*:=(29|30|31|53)$`)

// judgeRules checks that every API has a case, that it is refused exactly for what it needs, and that a user without permissions learns of no resource.
func (s *securedBroker) judgeRules(t *testing.T) map[sent][]string {
	for _, k := range s.rawAs(t, "root")(&kmsg.ApiVersionsRequest{}).(*kmsg.ApiVersionsResponse).ApiKeys {
		key := kmsg.Key(k.ApiKey)
		if key != kmsg.ApiVersions && !strings.HasPrefix(key.Name(), "SASL") && !slices.ContainsFunc(accessCases, func(c accessCase) bool { return c.key == key }) {
			t.Errorf("%s needs a line in accessCases", key.Name())
		}
	}
	verdicts, told := s.sendRules(t), map[*accessCase]bool{}
	for one, verdict := range verdicts {
		refused := slices.ContainsFunc(verdict, refusalOfYes.MatchString)
		denied, isDenied := strings.CutPrefix(one.user, "but-")
		wrong := isDenied && refused != slices.Contains(strings.Fields(one.c.needs), denied) ||
			one.user == "only-"+one.c.needs && refused ||
			one.user == "elsewhere" && !refused && (len(verdict) > 0 || one.c.variant == "idempotent")
		if wrong && !told[one.c] {
			told[one.c] = true
			t.Errorf("%v: %v", one, verdict)
		}
	}
	t.Logf("%d requests", len(verdicts))
	return verdicts
}

// verdictsThatDiffer are the differences that are meant: of the requests that match "RELEASE REQUEST", a part of the verdict is not compared.
var verdictsThatDiffer = []struct{ requests, part, why string }{
	{`^3.9 ConsumerGroup`, `.*`, "listed, but not served on ZooKeeper"},
	{`^3.9 DescribeGroups`, `may.{6}`, "groups have configurations since Kafka 4"},
	{`^3.9 DeleteTopics  v6`, `/(yes|no)-id`, "we tell the id of a deleted topic, as Kafka 4 does"},
	{`^3.9 OffsetFetch  v1 `, `.*=30$`, "3.9 refuses the group with an empty answer"},
	{`(AlterPartitionAssignments|ListPartitionReassignments)`, `/\S+ `, "a refusal of the whole does not repeat the topics"},
	{`^4.4 DeleteTopics (missing|.* as but-)`, `.*`, "as in 3.9, Delete on the cluster deletes no topic, and a missing topic needs Delete too"},
	{`^4.4 (Alter|Delete)ShareGroupOffsets`, `/(yes|no)-id`, "we tell the ids of topics that are not refused"},
}

// whyVerdictsDiffer returns the reason if the difference is meant, and else "".
func whyVerdictsDiffer(request, apache, ours string) string {
	for _, d := range verdictsThatDiffer {
		part := regexp.MustCompile(d.part)
		if regexp.MustCompile(d.requests).MatchString(request) && part.ReplaceAllString(apache, "") == part.ReplaceAllString(ours, "") {
			return d.why
		}
	}
	return ""
}

func compareVerdicts(t *testing.T, release string, ours, apache map[sent][]string) {
	same, meant, wrong := 0, map[string]int{}, map[string][]sent{}
	for one := range apache {
		if _, served := ours[one]; !served {
			continue
		}
		want, got := strings.Join(apache[one], " "), strings.Join(ours[one], " ")
		if want == got {
			same++
			continue
		}
		if why := whyVerdictsDiffer(release+" "+one.String(), want, got); why != "" {
			meant[why]++
			continue
		}
		kind := fmt.Sprintf("%s %s: Apache [%s], ours [%s]", one.c.key.Name(), one.c.variant, want, got)
		wrong[kind] = append(wrong[kind], one)
	}
	for _, kind := range slices.Sorted(maps.Keys(wrong)) {
		t.Errorf("%s, %d times, as with %v", kind, len(wrong[kind]), wrong[kind][:min(len(wrong[kind]), 3)])
	}
	t.Logf("%d verdicts are the same; meant to differ: %v", same, meant)
	require.Greater(t, same, 5000)
}
