//go:build integration

package znodeacl

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/zk"
)

func TestEverybodyReadsAllButPasswords(t *testing.T) {
	p := New("")
	require.Equal(t, zk.PermRead, worldPerms(p.ACL(zklayout.TopicPath("t"))))
	require.Equal(t, []zk.ACL{zk.AuthACL(zk.PermAll)}, p.ACL(zklayout.UserConfigsPath+"/ann"))
	require.Nil(t, p.ACL("/consumers/g"))
}

func TestOpenClusterClosesOnlyRegistrations(t *testing.T) {
	p := New("")
	p.awaitsLogins.Store(true)
	require.Nil(t, p.ACL(zklayout.TopicPath("t")))
	require.Equal(t, zk.PermRead, worldPerms(p.ACL(zklayout.BrokerPath(1))))
}

func TestApplicationsWriteOnlyBesideTheBrokers(t *testing.T) {
	login := zk.SASLACL(0, "broker").ID
	p := New("/kafka", login)
	for znode, want := range map[string]bool{
		"/kafka":                 false,
		"/kafka/controller":      false,
		"/kafka/config/topics/t": false,
		"/zookeeper/quota/kafka/brokers/zookeeper_limits": false,
		"/kafka/config/app":  true,
		"/kafka/brokers2":    true,
		"/kafka2/controller": true,
	} {
		require.Equal(t, want, p.MayWrite(nil, zk.PermCreate, znode), znode)
		require.True(t, p.MayWrite([]zk.ID{login}, zk.PermCreate, znode), znode)
	}
	require.False(t, p.MayWrite(nil, zk.PermAdmin, "/"))
}
