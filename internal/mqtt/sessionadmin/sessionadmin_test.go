//go:build integration

package sessionadmin

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

func TestEveryIDHasAZnodeOfItsOwn(t *testing.T) {
	long, seen := strings.Repeat("x", 200), map[string]bool{}
	for _, id := range []string{"", ".", "..", "a/b", "a%2Fb", "a b", "a+b", long, long + "y", ZnodeName(long)} {
		name := ZnodeName(id)
		require.NoError(t, zk.ValidatePath("/"+name))
		require.NotContains(t, name, "/")
		require.False(t, seen[name], id)
		seen[name] = true
	}
}

func TestDeleteKeepsConnectedAndUnselectedSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		s := Store{Client: e.Connect(), Name: "mqtt"}
		for _, znode := range []string{"sessions/car-1", "sessions/car-2", "sessions/lamp", "clients/car-2"} {
			require.NoError(t, s.Client.EnsurePath(t.Context(), s.path(znode)))
		}

		deleted, kept, err := s.Delete(t.Context(), Selection{Prefix: "car-"})
		require.NoError(t, err)
		require.Equal(t, []int{1, 1}, []int{deleted, kept})

		left, more, err := s.List(t.Context(), Selection{}, 1)
		require.NoError(t, err)
		require.Equal(t, "car-2", left[0].ID)
		require.Equal(t, 1, more)
	})
}
