package setaside

import (
	"errors"
	"math/rand/v2"
	"path"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// batches is a log with one record in each batch. It reads two batches at a time.
type batches [][]byte

func (l batches) Read(dst []byte, from int64, _ int, upTo int64) ([]byte, error) {
	return append(dst, slices.Concat(l[from:min(from+2, upTo)]...)...), nil
}

func newLog(t *testing.T, n int) (log batches) {
	for offset := range int64(n) {
		var b batch.Builder
		require.NoError(t, b.Append(1, nil, []byte("value"), nil))
		log = append(log, b.Build(batch.NewSpec()))
		batch.SetBaseOffset(log[offset], offset)
	}
	return log
}

var day = time.UnixMilli(1_700_000_000_000)

func names(t *testing.T, disk vfs.FS) []string {
	all, err := disk.ReadDir(path.Join("data", DirName))
	require.NoError(t, err)
	return all
}

func TestSaveIsDurable(t *testing.T) {
	disk, log := vfs.NewMem(), newLog(t, 9)
	saved, err := New(disk, "data", 1<<20, time.Hour).Save(log, Tail{Topic: zklayout.ID{1}, Partition: 2, From: 3, End: 8}, day)
	require.NoError(t, err)
	require.Equal(t, Saved{Path: "data/set-aside/00000000000000000003.AQAAAAAAAAAAAAAAAAAAAA.2.1700000000000.log", End: 8, Records: 5}, saved)
	data, err := vfs.ReadFile(disk.CrashClone(rand.New(rand.NewPCG(1, 1))), saved.Path, 1<<20)
	require.NoError(t, err)
	require.Equal(t, slices.Concat(log[3:8]...), data)
}

func TestSaveSyncsAsItGoes(t *testing.T) {
	var log batches
	for offset := range int64(4) {
		var b batch.Builder
		require.NoError(t, b.Append(1, nil, make([]byte, 600<<10), nil))
		log = append(log, b.Build(batch.NewSpec()))
		batch.SetBaseOffset(log[offset], offset)
	}
	disk := unsynced.NewDisk()
	_, err := New(disk.FS, "data", 1<<30, time.Hour).Save(log, Tail{End: 4}, day)
	require.NoError(t, err)
	disk.RequireAtMost(t, writeback.StepBytes)
}

func TestLimitOfBytes(t *testing.T) {
	disk, log := vfs.NewMem(), newLog(t, 9)
	open := func() *Store { return New(disk, "data", int64(5*len(log[0])), time.Hour) }
	save := func(from, end int64) Saved {
		saved, err := open().Save(log, Tail{From: from, End: end}, day)
		require.NoError(t, err)
		return saved
	}
	first, second := save(0, 2), save(0, 2)
	require.NotEqual(t, first.Path, second.Path)
	require.Empty(t, second.Evicted)
	require.Equal(t, []string{first.Path}, save(4, 6).Evicted)
	long := save(1, 9)
	require.Equal(t, []int64{6, 5}, []int64{long.End, long.Records})
	require.Equal(t, []string{path.Base(long.Path)}, names(t, disk))

	saved, err := New(disk, "data", 1, time.Hour).Save(log, Tail{From: 1, End: 9}, day)
	require.NoError(t, err)
	require.EqualValues(t, 1, saved.Records, "a batch beyond the limit is kept")
}

func unchanged(millis int64) int64 { return millis }

func TestExpiryAndDeletionLeaveOtherFiles(t *testing.T) {
	disk, log := vfs.NewMem(), newLog(t, 2)
	var paths []string
	for i := range 3 {
		tail := Tail{Topic: zklayout.ID{byte(i + 1)}, End: 2}
		saved, err := New(disk, "data", 1<<20, time.Hour).Save(log, tail, day.Add(time.Duration(i)*time.Hour))
		require.NoError(t, err)
		paths = append(paths, saved.Path)
	}
	require.NoError(t, vfs.WriteFile(disk, "data/set-aside/notes.log", nil))
	s := New(disk, "data", 1<<20, time.Hour)
	deleted, err := s.Expire(day.Add(2*time.Hour), unchanged, func(zklayout.ID) int64 { return 0 })
	require.NoError(t, err)
	require.Equal(t, paths[:1], deleted)
	require.NoError(t, s.DeleteTopic(zklayout.ID{3}))
	require.Equal(t, []string{path.Base(paths[1]), "notes.log"}, names(t, disk))
}

// Whichever operation fails, Save reports it, and no partial file outlasts the next use of the store.
func TestErrorWalk(t *testing.T) {
	log, injected := newLog(t, 5), errors.New("injected")
	for at := 0; ; at++ {
		disk, ops := vfs.NewMem(), 0
		failing := vfs.Inject(disk, func(vfs.Op) error {
			ops++
			if ops == at+1 {
				return injected
			}
			return nil
		})
		s := New(failing, "data", 1<<20, time.Hour)
		saved, err := s.Save(log, Tail{End: 5}, day)
		if ops <= at {
			require.NoError(t, err)
			return
		}
		if err != nil {
			require.ErrorIs(t, err, injected)
			saved, err = s.Save(log, Tail{End: 5}, day)
			require.NoError(t, err)
		}
		require.Contains(t, names(t, disk), path.Base(saved.Path))
		for _, name := range names(t, disk) {
			data, err := vfs.ReadFile(disk, path.Join("data", DirName, name), 1<<20)
			require.NoError(t, err)
			require.Equal(t, slices.Concat(log...), data, "after failure %d", at)
		}
	}
}

func TestPreferredRecordsGetTheLimitFirst(t *testing.T) {
	log := newLog(t, 9)
	for _, c := range []struct {
		limit                  int
		preferredFrom, omitted int64
		kept                   batches
	}{
		{13, 6, 0, log[1:]},
		{7, 6, 3, log[4:]},
		{2, 6, 5, log[6:8]},
		{0, 6, 5, log[6:7]},
		{4, 9, 6, log[7:]},
	} {
		disk := vfs.NewMem()
		store := New(disk, "data", int64(c.limit*len(log[0])), time.Hour)
		saved, err := store.Save(log, Tail{From: 1, End: 9, PreferredFrom: c.preferredFrom}, day)
		require.NoError(t, err)
		data, err := vfs.ReadFile(disk, saved.Path, 1<<20)
		require.NoError(t, err)
		require.Equal(t, slices.Concat(c.kept...), data, c.limit)
		require.Equal(t, c.omitted, saved.Omitted, c.limit)
	}
}

func TestEarlierRecordsDisplaceNoFile(t *testing.T) {
	disk, log := vfs.NewMem(), newLog(t, 9)
	store := New(disk, "data", int64(5*len(log[0])), time.Hour)
	first, err := store.Save(log, Tail{End: 4}, day)
	require.NoError(t, err)
	saved, err := store.Save(log, Tail{End: 9, PreferredFrom: 12}, day)
	require.NoError(t, err)
	require.Equal(t, Saved{End: 9, Omitted: 9}, saved)
	require.Equal(t, []string{path.Base(first.Path)}, names(t, disk))
}

func TestOnlyAGivenLimitOfAgeDeletes(t *testing.T) {
	disk, written := vfs.NewMem(), day.Add(-29*24*time.Hour)
	var b batch.Builder
	require.NoError(t, b.Append(written.UnixMilli(), nil, []byte("value"), nil))
	log := batches{b.Build(batch.NewSpec())}
	s := New(disk, "data", 1<<20, -1)
	limited, unlimited := zklayout.ID{1}, zklayout.ID{2}
	for _, topic := range []zklayout.ID{limited, unlimited} {
		_, err := s.Save(log, Tail{Topic: topic, End: 1}, day)
		require.NoError(t, err)
	}

	const month = 30 * 24 * time.Hour
	retention := map[zklayout.ID]int64{limited: month.Milliseconds(), unlimited: -1}
	leftAt := func(now time.Time) (topics []zklayout.ID) {
		_, err := s.Expire(now, unchanged, func(topic zklayout.ID) int64 { return retention[topic] })
		require.NoError(t, err)
		for _, f := range s.Files() {
			topics = append(topics, f.Topic)
		}
		return topics
	}
	require.Equal(t, []zklayout.ID{limited, unlimited}, leftAt(written.Add(month)))
	require.Equal(t, []zklayout.ID{unlimited}, leftAt(written.Add(month+time.Second)), "retention goes by the timestamps")
	require.Equal(t, []zklayout.ID{unlimited}, leftAt(written.Add(100*month)))

	require.NoError(t, disk.Remove(s.Files()[0].Path))
	require.Empty(t, leftAt(day), "an operator has removed the file")
}
