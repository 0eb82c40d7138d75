package harness

import (
	"crypto/tls"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/vivarium-go/vivarium/mq"
)

// KafkaTarget is a cluster of the Kafka protocol that flows run against.
type KafkaTarget struct {
	Name    string
	Seeds   []string
	Network mq.Network  // nil: TCP
	Login   *KafkaLogin // nil: it is open
	Brokers int
	// Replication is the factor that topics get.
	Replication int
	// Kill stops the broker with the given id without warning, restart brings it back; nil if the target cannot.
	Kill, Restart func(t testing.TB, id int32)
	// Lacks names what the target is known not to do, with the reason.
	Lacks map[string]string
}

// Connect gives a client of ours.
func (tg *KafkaTarget) Connect(t testing.TB) *mq.Client {
	t.Helper()
	cl, err := mq.Connect(Context(t), tg.Login.Ours(mq.ClientConfig{Seeds: tg.Seeds, Network: tg.Network, ClientID: t.Name(), Logger: Logger(t)}))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cl.Close()) })
	return cl
}

var topicNumber atomic.Int64

// Topic creates a topic with a name of its own.
func (tg *KafkaTarget) Topic(t testing.TB, cl *mq.Client, partitions int, configs ...string) string {
	t.Helper()
	name := strings.Map(func(r rune) rune {
		if r == '/' || r == '#' || r == ' ' {
			return '-'
		}
		return r
	}, t.Name()) + "-" + strconv.FormatInt(topicNumber.Add(1), 10)
	spec := mq.TopicSpec{Name: name, Partitions: partitions, Replicas: tg.Replication, Configs: map[string]string{}}
	for i := 0; i < len(configs); i += 2 {
		spec.Configs[configs[i]] = configs[i+1]
	}
	require.NoError(t, cl.CreateTopic(Context(t), spec))
	return name
}

// KafkaLogin is how the clients of a secured target get in. Its methods take nil, for an open one.
type KafkaLogin struct {
	Trust          string
	TLS            *tls.Config
	User, Password string
}

// Ours adds the login, if there is one, to the configuration of our client.
func (l *KafkaLogin) Ours(cfg mq.ClientConfig) mq.ClientConfig {
	if l != nil {
		cfg.TLS, cfg.SASL = l.TLS, &mq.SASLLogin{User: l.User, Password: l.Password}
	}
	return cfg
}

func (l *KafkaLogin) franz() []kgo.Opt {
	if l == nil {
		return nil
	}
	return []kgo.Opt{kgo.DialTLSConfig(l.TLS), kgo.SASL(scram.Auth{User: l.User, Pass: l.Password}.AsSha256Mechanism())}
}

// AwaitInSync waits until every replica of the topics, and of the internal ones, is in sync.
func (tg *KafkaTarget) AwaitInSync(t *testing.T, cl *mq.Client, topics ...string) {
	t.Helper()
	Eventually(t, "all replicas are in sync", func() bool {
		infos, err := cl.Topics(Context(t), append(topics, "__consumer_offsets", "__transaction_state")...)
		return err == nil && !slices.ContainsFunc(infos, func(info mq.TopicInfo) bool {
			return slices.ContainsFunc(info.Partitions, func(p mq.PartitionInfo) bool { return p.Leader < 0 || len(p.ISR) < len(p.Replicas) })
		})
	})
}
