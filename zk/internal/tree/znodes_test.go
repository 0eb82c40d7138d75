package tree

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// TestZnodes builds a tree from the znodes of another tree that keeps changing.
func TestZnodes(t *testing.T) {
	b := NewBuilder(Config{}, 7)
	require.NoError(t, b.Session(9, 4000))
	want := []Znode{
		{Path: "/", ACL: jute.OpenACL()},
		{Path: "/a", ACL: []jute.ACL{{Perms: 1, ID: jute.ID{Scheme: "ip", ID: "::1"}}}, Data: []byte("x"), Czxid: 1, Mzxid: 2, Pzxid: 3, Ctime: 4, Mtime: 5, Version: 6, Creates: 9, Aver: 7},
		{Path: "/a/b", ACL: jute.OpenACL(), Data: []byte{}, Container: true},
		{Path: "/a/b/c", ACL: jute.OpenACL(), TTL: 5},
		{Path: "/a/e", ACL: jute.OpenACL(), Session: 9},
		{Path: "/b", ACL: jute.OpenACL()},
	}
	for i := range want {
		require.NoError(t, b.Znode(&want[i]))
	}
	tr, err := b.Finish()
	require.NoError(t, err)
	s := tr.Snapshot()
	defer s.Close()
	var res Result
	tr.Apply(8, &Txn{Kind: KindCloseSession, Session: 9}, &res)
	tr.Publish(8)
	for range 2 {
		var got []Znode
		for z := range s.Znodes() {
			got = append(got, *z)
		}
		special := slices.IndexFunc(got, func(z Znode) bool { return z.Path == "/zookeeper" })
		require.Equal(t, want, got[:special])
		require.Len(t, got, len(want)+3)
	}
	for z := range s.Znodes() {
		require.Equal(t, "/", z.Path)
		break
	}
}
