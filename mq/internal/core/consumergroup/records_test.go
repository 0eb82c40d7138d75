package consumergroup

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// sampleGroup has something in every field of its records.
func sampleGroup() *Group {
	g := newGroup(&testConfig, "g", testTopics{"a": 2, "b": 1}, 1000)
	m := &member{
		id: "m1", epoch: 7, previousEpoch: 6, state: revoking,
		instance: "i1", rack: "r", clientID: "c", clientHost: "/127.0.0.1", rebalanceTimeout: 300000, topics: []string{"a", "b"}, regex: "a.*", assignor: "range",
	}
	a, b := Partition{zklayout.ID{1}, 0}, Partition{zklayout.ID{1}, 300}
	m.assigned, m.toRevoke = []ownedPartition{{a, 5}, {b, 7}}, []ownedPartition{{Partition{zklayout.ID{2}, 1}, 4}}
	m.target = []Partition{a, b}
	g.add(m)
	g.epoch, g.targetEpoch, g.topicsHash = 8, 7, -2
	return g
}

// These bytes were read, and written back alike, by the classes of Apache Kafka 4.4.0's group coordinator.
func TestRecordsAreKafkas(t *testing.T) {
	for _, r := range []struct {
		recordKey
		key, value string
	}{
		{recordKey{keyGroup, ""}, "0003000167", "0000000000080100" + "08fffffffffffffffe"},
		{recordKey{keyMember, "m1"}, "000500016700026d31", "000003693102720263" + "0b2f3132372e302e302e31" + "0302610262" + "04612e2a" + "000493e0" + "0672616e6765" + "01000100"},
		{recordKey{keyTargetEpoch, ""}, "0006000167", "00000000000700"},
		{recordKey{keyTarget, "m1"}, "000700016700026d31", "0000" + "0201000000000000000000000000000000" + "03000000000000012c00" + "00"},
		{
			recordKey{keyCurrent, "m1"}, "000800016700026d31", "0000000000070000000601" +
				"0201000000000000000000000000000000" + "03000000000000012c" + "010009030000000500000007" +
				"0202000000000000000000000000000000" + "0200000001" + "0100050200000004" + "00",
		},
		{recordKey{keyRegex, "a.*"}, "00100001670003612e2a", "0000" + "020261" + "0000000000000000" + "00000000000003e8" + "00"},
	} {
		g := sampleGroup()
		rec := g.record(r.recordKey, false)
		require.Equal(t, r.key, hex.EncodeToString(rec.Key))
		require.Equal(t, r.value, hex.EncodeToString(rec.Value), "kind %d", r.kind)
		require.True(t, Owns(rec.Key))
		name, k, err := parseKey(rec.Key)
		require.NoError(t, err)
		require.Equal(t, "g", name)
		require.Equal(t, r.recordKey, k)
		require.Nil(t, g.record(r.recordKey, true).Value)
	}
	require.False(t, Owns([]byte{0, 2}))
	require.False(t, Owns([]byte{0, 11}), "a share group's")
	require.False(t, Owns(nil))
}

// Truncated or arbitrary bytes decode to a record or an error, and never cause a panic.
func FuzzLoad(f *testing.F) {
	g := sampleGroup()
	for _, k := range []recordKey{{keyGroup, ""}, {keyMember, "m1"}, {keyTargetEpoch, ""}, {keyTarget, "m1"}, {keyCurrent, "m1"}, {keyRegex, "a.*"}} {
		r := g.record(k, false)
		f.Add(r.Key, r.Value)
	}
	f.Fuzz(func(t *testing.T, key, value []byte) {
		g := NewGroups(testConfig, groupConfig)
		_ = g.Load(0, key, value)
		_ = g.Load(1, key, nil)
		_ = g.Load(2, key, value)
		g.SetTopics(&testTopics{"a": 2})
		g.Tick(1)
	})
}

func TestCutRecordsAreErrors(t *testing.T) {
	g := sampleGroup()
	for _, k := range []recordKey{{keyGroup, ""}, {keyMember, "m1"}, {keyTarget, "m1"}, {keyCurrent, "m1"}, {keyRegex, "a.*"}} {
		value := g.record(k, false).Value
		for n := range value {
			require.Error(t, newGroup(&testConfig, "g", nil, 0).load(k, append([]byte{}, value[:n]...)), "kind %d, %d bytes", k.kind, n)
		}
		require.NoError(t, newGroup(&testConfig, "g", nil, 0).load(k, value))
	}
	require.ErrorContains(t, newGroup(&testConfig, "g", nil, 0).load(recordKey{keyGroup, ""}, []byte{0, 1, 0, 0, 0, 0, 0}), "value version 1, want 0")
}
