package produce

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A partition may be on a broker's list when its first record comes while others are being announced. It waits for its
// own announcement.
func TestPartitionsJoinBeforeTheirRecords(t *testing.T) {
	announced, late := new(Partition), new(Partition)
	tx := new(Txn)
	tx.mu.joined = map[*Partition]bool{announced: true}
	tx.notePartition(late)
	require.Equal(t, []*Partition{announced}, tx.joinedOf(new(sink), []*Partition{announced, late}))
}
