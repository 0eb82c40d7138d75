//go:build integration

package transfer

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

var openUnlessDenied = mq.Config{Authorizer: &mq.AuthorizerConfig{AllowEveryoneIfNoACLFound: true}}

// reserve makes a resource of the source another user's.
func (p *pair) reserve(acl mq.ACL) {
	acl.Principal = "User:admin"
	acl.Operation = mq.ACLDescribe
	require.NoError(p.t, p.Source.CreateACLs(p.t.Context(), acl))
}

// The first node of a cluster serves requests before any group has a coordinator.
func TestGroupsOfAStartingCluster(t *testing.T) {
	for name, restricted := range map[string]bool{"administrator": false, "restricted": true} {
		t.Run(name, func(t *testing.T) {
			withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
				source := mqtest.Start(t, mq.ClusterConfig{Brokers: 3, Servers: 1, Broker: openUnlessDenied, Seed: 3})
				p.Source = source.Connect()
				p.Accept = Kinds
				require.NoError(t, p.Source.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Assignment: [][]int32{{1}}}))
				p.send(p.Source, numbered(0, 0, 3)...)
				p.copy()
				p.commit(p.Source, "billing", 2)
				if restricted {
					p.reserve(mq.ACL{Resource: mq.ACLTopic, Name: offsetsTopic})
				}

				whileStarting := func(do func(context.Context, Config) (Summary, error)) (err error) {
					for _, id := range source.IDs() {
						source.Stop(id)
					}
					source.Restart(1)
					var running sync.WaitGroup
					running.Go(func() { _, err = do(t.Context(), p.Config) })
					testwait.Sleep(5 * time.Second)
					source.Restart(2)
					source.Restart(3)
					running.Wait()
					return err
				}
				if restricted { // it cannot see that coordinators are missing
					p.Accept = nil
					require.ErrorContains(t, whileStarting(Verify), "--accept groups")
					return
				}
				require.ErrorContains(t, whileStarting(Verify), `group "billing" has no position`)
				require.NoError(t, whileStarting(Copy))
				require.Equal(t, []string{"2"}, p.values(p.Target, "billing"))
			})
		})
	}
}

func TestHiddenGroupsAreLeftBehind(t *testing.T) {
	for lacks, acl := range map[string]mq.ACL{
		"the cluster":               {Resource: mq.ACLCluster, Name: "kafka-cluster"},
		"the topic " + offsetsTopic: {Resource: mq.ACLTopic, Name: offsetsTopic},
	} {
		withPair(t, openUnlessDenied, mq.Config{}, func(t *testing.T, p *pair) {
			p.create(p.Source, 1, nil)
			p.commit(p.Source, "billing", 0)
			p.reserve(acl)
			require.Equal(t, 1, p.copy().Positions)
			p.fails(Verify, "lacks Describe on "+lacks+"; --accept groups")

			p.Accept = []Kind{Delayed, Security}
			p.Groups = nil
			p.verified()
		})
	}
}
