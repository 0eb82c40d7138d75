//go:build integration

package open_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestLeaderChecksThePreconditionsOfABatch(t *testing.T) {
	open := mq.Config{Authorizer: &mq.AuthorizerConfig{AllowEveryoneIfNoACLFound: true}}
	withTwoClients(t, mq.ClusterConfig{Brokers: 1, Broker: open}, func(cluster *mqtest.Cluster, admin, service *keepTest) {
		admin.create("mail")
		admin.create("archive", "retention.ms=-1")
		admin.create("archive.priority1")
		admin.declare(mq.EventQueue("audit", "mail"))
		denial := mq.ACL{Principal: "User:*", Operation: mq.ACLWrite, Permission: mq.ACLDeny, Resource: mq.ACLTopic, Name: "secret"}
		require.NoError(t, admin.client.CreateACLs(admin.ctx, denial))
		producer := harness.Must(service.client.NewProducer(mq.ProducerConfig{}))

		for preconditions, want := range map[string]error{
			"0/mail/audit":                   nil,
			"0/mail/audit,1/archive/archive": nil,
			"e/mail/audit":                   nil,
			"0/secret/audit":                 nil,
			"0/mail/mailers":                 mq.ErrGroupIDNotFound,
			"1/mail/mailers":                 mq.ErrGroupIDNotFound,
			"0/archive/audit":                mq.ErrGroupIDNotFound,
			"0/mail/audit,2/archive/archive": mq.ErrGroupIDNotFound,
			"0/mail/audit,17/mail/audit":     mq.ErrInvalidRequest,
		} {
			before := admin.left("mail")
			cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "mail", Handle: func(r *mqtest.Request) kmsg.Response {
				r.Body.(*kmsg.ProduceRequest).Topics[0].Partitions[0].UnknownTags.Set(wire.PreconditionsTag, []byte(preconditions))
				return r.Serve()
			}})
			err := producer.SendSync(service.ctx, &mq.Record{Topic: "mail"})
			require.ErrorIs(t, err, want, preconditions)
			require.Equal(t, before+harness.Btoi(want == nil), admin.left("mail"), preconditions)
		}
	})
}
