package apimsg

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestDistinctKeepsTheOrder(t *testing.T) {
	require.Equal(t, []int{3, 1, 2}, Distinct([]int{3, 1, 3, 2, 1}))
}

func TestVersionDecidesWhichFieldNamesAFollower(t *testing.T) {
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID, req.ReplicaState.ID = -1, 2
	require.False(t, IsFollower(req))
	req.Version = FetchReplicaStateVersion
	require.True(t, IsFollower(req))
}
