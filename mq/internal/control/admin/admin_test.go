//go:build integration

package admin

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// newAdmin returns an admin with a session. No broker runs, so there is no controller.
func newAdmin(t *testing.T, e *zktest.Ensemble) *Admin { return newAdminWith(t, e.ClientConfig()) }

func newAdminWith(t *testing.T, zookeeper zk.ClientConfig) *Admin {
	cfg := brokercfg.Config{BrokerID: 1, Zookeeper: zookeeper, Authorizer: new(acl.Authorizer)}.WithDefaults()
	v := zksession.NewView(t.Context(), zksession.Config{
		Broker:      &cfg,
		Random:      func() *rand.Rand { return rand.New(rand.NewPCG(1, 1)) },
		JoinCluster: func(string) error { return nil },
		Changed:     func(_, _ *metadata.Image, _ []string) {},
	})
	_, err := v.Begin(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { v.End(true) })
	return New(t.Context(), &cfg, v, nil)
}

func TestProducerIDsAreUniqueEvenIfTheirZnodeIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		seen := map[int64]bool{}
		for range 2 {
			for _, a := range []*Admin{newAdmin(t, e), newAdmin(t, e)} {
				for range producerIDBlock + 1 {
					id, err := a.ProducerID(t.Context())
					require.NoError(t, err)
					require.False(t, seen[id])
					seen[id] = true
				}
			}
			require.NoError(t, e.Connect().Delete(t.Context(), zklayout.ProducerIDPath, zk.AnyVersion))
		}
	})
}

func TestConcurrentChangesOfAConfigurationAllCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		a := newAdmin(t, e)
		want := map[string]string{"log.retention.ms": "1000", "log.retention.bytes": "2000", "message.max.bytes": "3000"}
		outcomes := make(chan backend.Outcome, len(want))
		for key, value := range want {
			go func() {
				outcomes <- a.AlterConfig(t.Context(), backend.Resource{Type: kmsg.ConfigResourceTypeBroker}, map[string]*string{key: &value}, false, false)
			}()
		}
		for range want {
			require.Zero(t, <-outcomes)
		}
		require.Equal(t, want, a.Image().BrokerConfigs[zklayout.DefaultEntity])
	})
}

func TestOnlyAnExplicitRemovalDropsLetterSources(t *testing.T) {
	config := map[string]string{share.KeyLetterSources: "a"}
	require.Equal(t, config, applyChanges(config, nil, true))
	require.Equal(t, "a,b", applyChanges(config, map[string]*string{share.KeyLetterSources: new("b")}, false)[share.KeyLetterSources])
	require.Empty(t, applyChanges(config, map[string]*string{share.KeyLetterSources: nil}, false))
}

func TestRecoveredTopicIsClosedAndKeepsItsRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		a := newAdmin(t, e)
		require.NoError(t, a.RecoverTopic(t.Context(), a.view.Session(), "t", zklayout.ID{7}, 2))
		testwait.Until(t, "the topic has no retention", func() bool {
			topic := a.Image().TopicByID(zklayout.ID{7})
			return topic != nil && topic.Config["retention.ms"] == "-1"
		})
		require.Equal(t, acl.Denied, a.Image().ACLs.Judge(acl.Client{Principal: "User:ann"}, acl.Read, acl.Topic, "t"))
	})
}

func TestNamesCannotReachOtherZnodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		a := newAdmin(t, e)
		require.Equal(t, kerr.InvalidGroupID, a.CommitToZnodes(t.Context(), "g/offsets", nil))
		_, out := a.UpdateACLs(t.Context(), acl.Resource{Type: acl.Group, Pattern: acl.Literal, Name: "../Topic/t"}, acl.Change{Add: acl.Closed()})
		require.Equal(t, kerr.InvalidRequest, out.Code)
	})
}
