package servercfg

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// A tree from before there was a property of the configuration has it in the znode, unless
// a client has written that.
func TestMembershipOfOldTree(t *testing.T) {
	cfg, tr := Config{ReconfigEnabled: true}, tree.New(tree.Config{})
	set := func(features tree.Features, text string) {
		var res tree.Result
		txn := tree.Txn{Kind: tree.KindOp, Features: tree.FeatureSkipACL, Op: jute.Op{Type: jute.OpSetData, Path: tree.ConfigPath, Data: []byte(text), Version: -1}}
		txn.Features |= features
		tr.Apply(tr.Applied()+1, &txn, &res)
		require.Equal(t, jute.CodeOK, res.Err)
		tr.Publish(tr.Applied())
	}
	set(tree.FeatureInternal, "server.1=zk-1:2888:3888:participant;zk-1:2181\nversion=100000001")
	require.NotNil(t, cfg.TreeMembership(tr))
	set(0, "server.2=zk-2:2888:3888:participant;zk-2:2181\nversion=100000001")
	require.Nil(t, cfg.TreeMembership(tr))
}

// A server hears its peers at each address that the configuration has of it, whichever it
// had before, and on all interfaces if it did so.
func TestPeerListens(t *testing.T) {
	for _, c := range []struct{ own, is, want string }{
		{"a:1", "a:2", "a:2"},
		{"a:1", "name-of-a:2", "a:2"},
		{"a:1|b:1", "b:1", "b:1"},
		{"a:1|b:2", "b:3|a:4", "b:3|a:4"},
		{"a:1", "b:1|a:1", "b:1|a:1"},
		{"a:1|b:1", "a:1|name-of-b:2", "a:1|b:2"},
		{"0.0.0.0:1", "a:1|b:1", "0.0.0.0:1"},
		{"0.0.0.0:1", "a:2|b:3", "0.0.0.0:2|0.0.0.0:3"},
	} {
		spec := func(addresses string) (s membership.ServerSpec) {
			list := strings.Split(addresses, "|")
			s.Peer = list[0]
			for _, a := range list[1:] {
				s.More = append(s.More, membership.PeerAddress{Peer: a})
			}
			return s
		}
		cfg := Config{Servers: []membership.ServerSpec{spec(c.own)}}
		require.Equal(t, strings.Split(c.want, "|"), cfg.PeerListenAddresses(spec(c.is)), "%s is %s", c.own, c.is)
	}
}

func TestClampTimeout(t *testing.T) {
	cfg := Config{MinSessionTimeout: 200 * time.Millisecond, MaxSessionTimeout: 2 * time.Second}
	for asked, want := range map[int32]int64{-5: 200, 0: 200, 1: 200, 700: 700, 99_999: 2000, math.MaxInt32: 2000} {
		require.Equal(t, want, cfg.ClampTimeout(asked).Milliseconds(), "%d ms", asked)
	}
}
