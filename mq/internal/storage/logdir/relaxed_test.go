package logdir

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func TestRelaxedListIsSortedAndCheapToExtend(t *testing.T) {
	disk := vfs.NewMem()
	r := &relaxedTopics{}
	require.NoError(t, r.load(disk, relaxedFile, false))
	require.NoError(t, r.add([]zklayout.ID{{5}, {1}, {5}, {3}}))
	require.NoError(t, r.add([]zklayout.ID{{4}, {3}, {9}}))
	require.NoError(t, r.forget([]zklayout.ID{{7}, {5}}))
	require.NoError(t, r.load(disk, relaxedFile, false))
	require.Equal(t, idSet{{1}, {3}, {4}, {9}}, *r.ids.Load())

	var many []zklayout.ID
	for i := range 1000 {
		many = append(many, zklayout.ID{byte(i), byte(i >> 8), 1})
	}
	require.NoError(t, r.add(many))
	next := byte(0)
	require.Less(t, testing.AllocsPerRun(10, func() {
		next++
		require.NoError(t, r.add([]zklayout.ID{{next, 0, 2}}))
	}), 100.0, "none for each topic that is listed")
}
