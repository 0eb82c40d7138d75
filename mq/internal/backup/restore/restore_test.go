//go:build integration

package restore

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// batchAt returns a batch with one record.
func batchAt(t *testing.T, offset int64, epoch int32) []byte {
	var b batch.Builder
	require.NoError(t, b.Append(1, nil, []byte("v"), nil))
	spec := batch.NewSpec()
	spec.BaseOffset, spec.LeaderEpoch = offset, epoch
	return b.Build(spec)
}

// backupOf returns the backup of one broker, whose partition t-0 is in leader epoch 5 and ends at offset 2.
func backupOf(t *testing.T, batches ...[]byte) io.Reader {
	var stream bytes.Buffer
	w := backupfile.NewWriter(&stream)
	require.NoError(t, backupfile.JSON(w, backupfile.KindHeader, &backupfile.Header{ID: "backup", Brokers: 1}))
	for _, z := range []backupfile.Znode{
		{Path: zklayout.SuspicionPath(1)},
		{Path: zklayout.TopicPath("t"), Data: zklayout.EncodeTopic(zklayout.Topic{ID: zklayout.ID{1}, Replicas: [][]int32{{1}}})},
		{Path: zklayout.StatePath("t", 0), Data: zklayout.EncodeState(zklayout.PartitionState{Leader: 1, LeaderEpoch: 5, ISR: []int32{1}})},
		{Path: zklayout.ClusterIDPath, Data: zklayout.EncodeClusterID("original")},
	} {
		require.NoError(t, w.Znode(&z))
	}

	require.NoError(t, backupfile.JSON(w, backupfile.KindPartition, &Section{Topic: "t", End: 2}))
	require.NoError(t, w.Frame(backupfile.KindBatches, slices.Concat(batches...)))
	_, err := w.Close()
	require.NoError(t, err)
	return &stream
}

// restoredZnodes restores a backup to three brokers, and returns the data of the new cluster's znodes.
func restoredZnodes(t *testing.T, name string) map[string][]byte {
	var r *backupfile.Reader
	_, err := Run(t.Context(), backupOf(t, batchAt(t, 0, 4), batchAt(t, 1, 5)), Plan{Brokers: 3, Name: name, Ensemble: func(znodes []byte) error {
		r = backupfile.NewReader(bytes.NewReader(znodes))
		return nil
	}})
	require.NoError(t, err)

	found := map[string][]byte{}
	for {
		kind, payload, err := r.Next(nil)
		if errors.Is(err, io.EOF) {
			return found
		}
		require.NoError(t, err)
		if kind == backupfile.KindZnodes {
			require.NoError(t, backupfile.EachZnode(payload, func(z *backupfile.Znode) error {
				found[z.Path] = z.Data
				return nil
			}))
		}
	}
}

func TestRestoredClusterStartsBeyondTheOriginal(t *testing.T) {
	znodes := restoredZnodes(t, "a")
	require.NotContains(t, znodes, zklayout.SuspicionPath(1))

	state, err := zklayout.DecodeState(znodes[zklayout.StatePath("t", 0)])
	require.NoError(t, err)
	require.Equal(t, zklayout.NoLeader, state.Leader)
	require.Equal(t, int32(10_005), state.LeaderEpoch)
	require.Equal(t, []int32{1, 2, 3}, state.ISR)

	block, err := zklayout.DecodeProducerIDBlock(znodes[zklayout.ProducerIDPath])
	require.NoError(t, err)
	require.Equal(t, int64(999_999_999), block.End)
}

func TestPlanDecidesTheIdentity(t *testing.T) {
	first := restoredZnodes(t, "a")
	require.Equal(t, first, restoredZnodes(t, "a"))
	require.NotEqual(t, first[zklayout.ClusterIDPath], restoredZnodes(t, "b")[zklayout.ClusterIDPath])
}

func TestImpossibleLogsLeaveNoFiles(t *testing.T) {
	for want, second := range map[string][]byte{
		"ends at offset 1":    nil,
		"a batch from 0 to 1": batchAt(t, 0, 4),
		"a batch from 2 to 3": batchAt(t, 2, 4),
		"leader epoch is 3":   batchAt(t, 1, 3),
		"leader epoch is 6":   batchAt(t, 1, 6),
	} {
		disk := vfs.NewMem()
		_, err := Run(t.Context(), backupOf(t, batchAt(t, 0, 4), second), Plan{Brokers: 1, Dirs: map[int32]Dir{1: {disk, "mq-1"}}})
		require.ErrorIs(t, err, backupfile.ErrDamaged)
		require.ErrorContains(t, err, want)
		left, _ := disk.ReadDir("mq-1")
		require.Empty(t, left)
	}
}

func TestWhichOffsetsMayBeStale(t *testing.T) {
	c := NewCatalog(new(backupfile.Header))
	c.Topics["t"] = &Topic{Replicas: [][]int32{{1}}, created: 100}
	s := newOffsetScan(topicname.Offsets, c)
	commit := func(group, topic string, at int64) string {
		key := classicgroup.AppendOffsetKey(nil, group, classicgroup.TopicPartition{Topic: topic})
		s.record(new(batch.Header), key, classicgroup.AppendOffsetValue(nil, classicgroup.Offset{CommitTime: at}))
		return string(key)
	}

	want := []string{commit("a", "deleted", 200), commit("a", "t", 99)}
	commit("b", "t", 99)
	commit("b", "t", 100)
	require.ElementsMatch(t, want, slices.Collect(maps.Keys(s.finish())))
}
