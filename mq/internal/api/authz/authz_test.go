package authz

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata/metadatatest"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

func TestRequestsWithoutARuleAreRefused(t *testing.T) {
	for _, a := range []*Access{{key: kmsg.Vote}, {key: kmsg.Produce, version: rules.Get()[kmsg.Produce].upTo + 1}} {
		ok, err := a.Authorize(nil, nil)
		require.False(t, ok)
		require.ErrorContains(t, err, "super users only")
	}
}

// fixture is a cluster with an authorizer, whose ACLs are about the user ann.
type fixture struct {
	*metadatatest.Cluster
	authorizer Authorizer
	log        testlog.Buffer
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Cluster: metadatatest.New(t, 1)}
	f.authorizer = Authorizer{Metadata: f.Cluster, Logger: f.log.Logger()}
	return f
}

func (f *fixture) setACL(topic string, op acl.Operation, permission acl.Permission) {
	r := acl.Resource{Type: acl.Topic, Pattern: acl.Literal, Name: topic}
	f.Set(r.Path(), acl.Encode([]acl.Entry{{Principal: "User:ann", Host: acl.Wildcard, Operation: op, Permission: permission}}))
}

func (f *fixture) access(key kmsg.Key) *Access {
	return f.authorizer.Access(acl.Client{Principal: "User:ann"}, key, 3)
}

func (f *fixture) canRead(topic string) bool {
	return f.access(kmsg.Fetch).Can(acl.Read, acl.Topic, topic)
}

func TestDefaultsAndSuperUsers(t *testing.T) {
	f := newFixture(t)
	f.setACL("secret", acl.Read, acl.Deny)
	require.False(t, f.canRead("t"))

	f.authorizer.Policy.AllowEveryoneIfNoACLFound = true
	require.True(t, f.canRead("t"))
	require.False(t, f.canRead("secret"))

	f.authorizer.Policy.SuperUsers = []string{"User:ann"}
	require.True(t, f.canRead("secret"))
	require.True(t, f.access(kmsg.Metadata).CanAutoCreate("secret"))
}

func TestHandlerSeesOnlyAllowedTopics(t *testing.T) {
	f := newFixture(t)
	f.setACL("open", acl.Write, acl.Allow)
	req := &kmsg.ProduceRequest{Topics: []kmsg.ProduceRequestTopic{{Topic: "secret", Partitions: make([]kmsg.ProduceRequestTopicPartition, 1)}, {Topic: "open"}}}
	a := f.access(kmsg.Produce)
	allowed, err := a.Authorize(req, new(kmsg.ProduceResponse))
	require.NoError(t, err)
	require.True(t, allowed)
	require.Equal(t, []kmsg.ProduceRequestTopic{{Topic: "open"}}, req.Topics)
	require.Equal(t, 1, f.log.Count("access denied"))

	resp := &kmsg.ProduceResponse{Topics: []kmsg.ProduceResponseTopic{{Topic: "open"}}}
	a.Amend(resp)
	require.Len(t, resp.Topics, 2)
	require.Equal(t, int16(kerr.TopicAuthorizationFailed), resp.Topics[1].Partitions[0].ErrorCode)
}

func TestWhollyDeniedRequestListsEachRefusalOnce(t *testing.T) {
	a := newFixture(t).access(kmsg.Produce)
	denied := new(kmsg.ProduceResponse)
	allowed, err := a.Authorize(&kmsg.ProduceRequest{Topics: []kmsg.ProduceRequestTopic{{Topic: "secret"}}}, denied)
	require.NoError(t, err)
	require.False(t, allowed)
	a.Amend(denied)
	require.Len(t, denied.Topics, 1)
}

func TestWildcardsDoNotOpenCopiesOfADeniedTopic(t *testing.T) {
	f := newFixture(t)
	f.AddTopic("secret", 1, 1)
	f.AddTopic("letters", 1, 1)
	f.Set(zklayout.TopicConfigPath("letters"), zklayout.EncodeConfig(map[string]string{share.KeyLetterSources: "secret"}))
	f.setACL(acl.Wildcard, acl.Read, acl.Allow)
	for _, topic := range []string{"letters", delay.Topic, topicname.ShareState, "secret" + relay.RepliesSuffix, share.LevelTopic("secret", 1)} {
		f.setACL("secret", acl.Read, acl.Allow)
		require.True(t, f.canRead(topic), topic)
		f.setACL("secret", acl.Read, acl.Deny)
		require.False(t, f.canRead(topic), topic)
	}
}

func TestPrivateTopicsNeedALiteralGrant(t *testing.T) {
	f := newFixture(t)
	f.AddTopic("amqp--relay", 1, 1)
	f.setACL(acl.Wildcard, acl.Read, acl.Allow)
	require.True(t, f.canRead("amqp--letters"))

	f.Set(zklayout.TopicConfigPath("amqp--relay"), zklayout.EncodeConfig(map[string]string{acl.KeyPrivate: acl.PrivateValue(nil)}))
	require.False(t, f.canRead("amqp--letters"))
	f.setACL("amqp--letters", acl.Read, acl.Allow)
	require.True(t, f.canRead("amqp--letters"))
}

func TestRenewSeesARevocation(t *testing.T) {
	f := newFixture(t)
	f.setACL("t", acl.Read, acl.Allow)
	a := f.access(kmsg.Fetch)
	require.False(t, a.Renew())

	f.setACL("t", acl.Read, acl.Deny)
	require.Equal(t, kerr.None, a.Need(acl.Read, acl.Topic, "t"))
	require.True(t, a.Renew())
	require.Equal(t, kerr.TopicAuthorizationFailed, a.Need(acl.Read, acl.Topic, "t"))
}
