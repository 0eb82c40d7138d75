package classicgroup_test

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
)

func TestOffsetValueWithTags(t *testing.T) {
	o := classicgroup.Offset{Offset: 1, LeaderEpoch: 2, Metadata: "m", CommitTime: 3, TopicID: [16]byte{4}, ExpireTime: 5, GraceStart: 6, ByName: true}
	const golden = "0004" + "0000000000000001" + "00000002" + "026d" + "0000000000000003" + "04" +
		"001004000000000000000000000000000000" + "a64f080000000000000005" + "a74f080000000000000006" + "a94f0101"
	value, err := hex.DecodeString(golden)
	require.NoError(t, err)

	parsed, err := classicgroup.ParseOffsetValue(value)
	require.NoError(t, err)
	require.Equal(t, o, parsed)
}

// Burrow reads no version above 3.
func TestOffsetValueWithTrailer(t *testing.T) {
	o := classicgroup.Offset{Offset: 1, LeaderEpoch: 2, Metadata: "m", CommitTime: 3, TopicID: [16]byte{4}, ExpireTime: 5, GraceStart: 6, ByName: true}
	const golden = "0003" + "0000000000000001" + "00000002" + "00016d" + "0000000000000003" +
		"04000000000000000000000000000000" + "0000000000000005" + "0000000000000006" + "01"
	value := classicgroup.AppendOffsetValue(nil, o)
	require.Equal(t, golden, hex.EncodeToString(value))

	parsed, err := classicgroup.ParseOffsetValue(value)
	require.NoError(t, err)
	require.Equal(t, o, parsed)
}

// An offset counts if it has its topic's present id, or no id. The date of a deletion decides only about the latter.
func TestOffsetsBelongToTopicIDs(t *testing.T) {
	present, deleted := [16]byte{1}, [16]byte{2}
	groups := classicgroup.NewGroups(classicgroup.Config{TopicIsGone: func(_ string, o classicgroup.Offset) bool { return o.TopicID != present }})
	var keys [][]byte
	for i, id := range [][16]byte{present, deleted, {}} {
		keys = append(keys, classicgroup.AppendOffsetKey(nil, "g", classicgroup.TopicPartition{Topic: "t", Partition: int32(i)}))
		value := classicgroup.AppendOffsetValue(nil, classicgroup.Offset{Offset: 7, CommitTime: 10, TopicID: id})
		require.NoError(t, groups.Load(int64(i), keys[i], value))
	}
	groups.Tick(20)

	var fetched, needed []int32
	for _, o := range groups.Committed("g", nil, false) {
		fetched = append(fetched, o.Partition)
	}
	groups.EachPosition(map[string]int32{"t": 3}, func(_ string, tp classicgroup.TopicPartition, _ int64) { needed = append(needed, tp.Partition) })
	require.Equal(t, []int32{0, 2}, fetched)
	require.ElementsMatch(t, fetched, needed)

	groups.ForgetTopic(20, "t", 15)
	ready, _ := groups.Ready()
	require.Len(t, ready.Writes, 1)
	var removed [][]byte
	for _, r := range ready.Writes[0].Records {
		removed = append(removed, r.Key)
	}
	require.Equal(t, keys[1:], removed)
}
