//go:build integration

package transfer

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

func TestSecurityIsLeftBehind(t *testing.T) {
	guarded := mq.Config{Authorizer: &mq.AuthorizerConfig{SuperUsers: []string{"User:ANONYMOUS"}}}
	withPair(t, guarded, guarded, func(t *testing.T, p *pair) {
		p.Topics = func(name string) bool { return name == "t" }
		p.create(p.Source, 1, nil)
		read := func(topic string) mq.ACL {
			return mq.ACL{Principal: "User:shop", Operation: mq.ACLRead, Resource: mq.ACLTopic, Name: topic}
		}
		secure := func(c *mq.Client) {
			require.NoError(t, c.CreateACLs(t.Context(), read("t"), read("*")))
			require.NoError(t, c.SetSCRAMPassword(t.Context(), mq.SCRAMUser{Name: "shop"}, "secret"))
			require.NoError(t, c.AlterQuotas(t.Context(), mq.QuotaEntity{User: "shop"}, mq.ConfigChange{Name: "producer_byte_rate", Value: "1000"}))
		}
		secure(p.Source)
		require.NoError(t, p.Source.CreateACLs(t.Context(), read("not-chosen")))
		counts := map[string]int64{}
		for _, left := range p.copy().Left {
			require.Equal(t, Security, left.Kind)
			counts[left.What] = left.Count
		}
		require.Equal(t, map[string]int64{"ACLs": 2, "SCRAM users": 1, "quotas": 1}, counts)
		p.fails(Verify, "--accept security")

		p.Accept = []Kind{Security}
		_, err := Verify(t.Context(), p.Config)
		require.NoError(t, err)

		p.Accept = nil
		secure(p.Target)
		_, err = Verify(t.Context(), p.Config)
		require.NoError(t, err)
	})
}
