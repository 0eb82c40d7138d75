package partition

import (
	"bytes"
	"log/slog"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const year = 365 * 24 * hour

func millis() int64 { return time.Now().UnixMilli() }

// pass lets virtual time pass.
func pass(ms int64) { testwait.Sleep(time.Duration(ms) * time.Millisecond) }

// expireIn expires the producers that will have been idle for over an hour after the given milliseconds.
func (b *bench) expireIn(ms int64) { require.NoError(b.tb, b.ProducerExpiry.Expire(millis()+ms, hour)) }

// kill reopens the partition after a loss of power.
func (b *bench) kill() {
	require.NoError(b.tb, b.Flush())
	b.crash(b.fs.(*vfs.Mem).CrashClone(rand.New(rand.NewPCG(1, 1))))
}

// withRestarts runs a test in virtual time, once for each way to restart.
func withRestarts(t *testing.T, s Settings, test func(t *testing.T, b *bench, restart func())) {
	for name, restart := range map[string]func(*bench){"close": (*bench).reopen, "kill": (*bench).kill} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBench(t, vfs.NewMem(), func(c *Config) { c.Settings = s }).lead(1)
				test(t, b, func() { restart(b); b.lead(1) })
			})
		})
	}
}

// dated makes a batch of one record; an empty value is a tombstone.
func dated(key, value string, ts int64) []byte {
	var b batch.Builder
	var v []byte
	if err := b.Append(ts, []byte(key), append(v, value...), nil); err != nil {
		panic(err)
	}
	return b.Build(batch.NewSpec())
}

func (b *bench) kept(t *testing.T) []entry {
	got, _ := b.entries(t, b.LogStart())
	return got
}

func TestRetentionAcrossRestarts(t *testing.T) {
	withRestarts(t, Settings{SegmentMillis: 3 * hour, RetentionMillis: 2 * hour}, func(t *testing.T, b *bench, restart func()) {
		var starts []int64
		for range 9 {
			b.add(1, plain(1, 10, millis()))
			pass(hour)
			restart()
			starts = append(starts, b.retain(millis()))
		}
		require.Equal(t, []int64{0, 0, 0, 0, 3, 3, 3, 6, 6}, starts)
	})
}

// A batch dated ahead, or not at all, is as old as its append, however often the broker restarts.
func TestRetentionOfTheFuture(t *testing.T) {
	for _, ts := range []func() int64{func() int64 { return millis() + year }, func() int64 { return batch.NoTimestamp }} {
		withRestarts(t, Settings{RetentionMillis: 3 * hour}, func(t *testing.T, b *bench, restart func()) {
			b.add(1, plain(1, 10, millis()))
			require.NoError(t, b.Flush())
			pass(hour)
			b.add(1, plain(1, 10, ts()))
			require.NoError(t, b.Retention.SaveLastAppend())
			for range 3 {
				pass(hour)
				restart()
				require.Zero(t, b.retain(millis()))
			}
			require.EqualValues(t, 2, b.retain(millis()+1))
		})
	}
}

func TestRetentionOfTheFutureOnAFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, vfs.NewMem(), func(c *Config) { c.Settings.RetentionMillis = hour }).follow(1)
		copyAt := func(offset, ts int64) {
			s := batch.NewSpec()
			s.BaseOffset, s.LeaderEpoch = offset, 1
			_, err := b.AppendAsFollower(1, build(s, 1, 10, ts, batch.None))
			require.NoError(t, err)
		}
		copyAt(0, millis())
		copyAt(1, millis())
		copyAt(2, millis()+year)
		_, err := b.TruncateTo(1, 1)
		require.NoError(t, err)
		copyAt(1, millis()+year)
		b.kill()
		require.Zero(t, b.retain(millis()+hour))
		require.EqualValues(t, 2, b.retain(millis()+hour+1))
	})
}

// A record of next year that an earlier release stored keeps its segment, with one warning, until it is deleted.
func TestRetentionOfAStoredFuture(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logged bytes.Buffer
		b := newBench(t, vfs.NewMem(), func(c *Config) {
			c.Settings.RetentionMillis, c.Logger = hour, slog.New(slog.NewTextHandler(&logged, nil))
		}).lead(1)
		b.add(1, plain(1, 200, millis()+year))
		require.NoError(t, b.Close())
		require.NoError(t, b.fs.Remove(b.store.dir.path(agesFile)))
		b.open()
		b.lead(1).add(1, plain(1, 200, millis()+year))
		for range 30 {
			b.add(1, plain(2, 200, millis()))
		}
		pass(2 * hour)
		require.Zero(t, b.retain(millis()))
		require.Zero(t, b.retain(millis()))
		require.Equal(t, 1, strings.Count(logged.String(), `"below offset"=1`), logged.String())
		require.NoError(t, b.Retention.DeleteRecordsBefore(1))
		require.Equal(t, b.LEO(), b.retain(millis()))
	})
}

func deadline(lagMin, lagMax int64) Settings {
	return Settings{Compacts: true, Compaction: Compaction{DirtyRatio: 1, LagMin: lagMin, LagMax: lagMax, DeleteRetention: hour}}
}

// Values, and then the tombstone, leave a log that gets no further write. The log still ends where it did.
func TestCompactionOfAQuietLog(t *testing.T) {
	withRestarts(t, deadline(0, 2*hour), func(t *testing.T, b *bench, restart func()) {
		b.add(1, dated("a", "old", millis()+year))
		b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{"a", "new"}, [2]string{"b", "value"}, [2]string{"b", ""}))
		var removed []int
		for range 4 {
			pass(hour)
			restart()
			removed = append(removed, b.clean(millis()))
			b.sameAsReplay()
		}
		require.Equal(t, []int{0, 2, 1, 0}, removed)
		restart()
		require.Equal(t, []entry{{1, "a", "new"}}, b.kept(t))
		require.EqualValues(t, 4, b.add(1, dated("c", "value", millis())).BaseOffset)
	})
}

// Without a deadline segment.ms ends the last segment, and the log's last record stays until another follows.
func TestCompactionKeepsTheLastRecord(t *testing.T) {
	s := Settings{SegmentMillis: hour, Compacts: true, Compaction: Compaction{DeleteRetention: hour}}
	withRestarts(t, s, func(t *testing.T, b *bench, restart func()) {
		wait := func() []entry {
			for range 3 {
				pass(hour)
				restart()
				b.clean(millis())
			}
			return b.kept(t)
		}
		b.add(1, dated("a", "", millis()))
		b.add(1, dated("b", "", millis()))
		require.Equal(t, []entry{{1, "b", ""}}, wait())
		b.add(1, dated("c", "value", millis()))
		require.Equal(t, []entry{{2, "c", "value"}}, wait())
	})
}

// Under steady writes, every superseded value is removed between the minimum and the maximum compaction lag.
func TestCompactionBetweenTheLags(t *testing.T) {
	withRestarts(t, deadline(4*hour, 7*hour), func(t *testing.T, b *bench, restart func()) {
		for i := range int64(24) {
			b.add(1, dated("a", "value", millis()))
			b.add(1, dated("a", "value", millis()))
			require.NoError(t, b.Retention.SaveLastAppend())
			pass(hour)
			restart()
			b.clean(millis())
			for _, e := range b.kept(t) {
				require.True(t, e.offset%2 == 1 || i+1-e.offset/2 < 7, "offset %d after %d hours", e.offset, i+1)
			}
			young, _ := b.entries(t, max(i-2, 0)*2)
			require.Len(t, young, 2*int(min(i+1, 3)))
		}
	})
}

// A follower that copies old records does not wait for the deadline once more. A leader that gets old records from a
// producer does wait.
func TestCompactionOfACopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		settings := func(c *Config) { c.Settings = deadline(0, hour) }
		leader, follower := newBench(t, vfs.NewMem(), settings).lead(1), newBench(t, vfs.NewMem(), settings).follow(1)
		leader.add(1, dated("a", "old", millis()-hour))
		leader.add(1, dated("a", "new", millis()))
		require.Zero(t, leader.clean(millis()))
		_, err := follower.AppendAsFollower(1, leader.all())
		require.NoError(t, err)
		follower.Compactor.CaughtUp()
		require.Zero(t, follower.clean(millis()-1))
		require.Equal(t, 1, follower.clean(millis()))
	})
}

// The machine goes down before each operation on the disk, while the log's last batch is rewritten and then emptied.
func TestCompactionOfTheEndCrashesEverywhere(t *testing.T) {
	mem, rng := vfs.NewMem(), rand.New(rand.NewPCG(1, 4))
	var mu sync.Mutex
	var crashes []*vfs.Mem // nil: not yet
	b := newBench(t, vfs.Inject(mem, func(vfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if crashes != nil {
			crashes = append(crashes, mem.CrashClone(rng))
		}
		return nil
	}), func(c *Config) { c.Settings = deadline(0, hour) }).lead(1)
	b.add(1, idempotent(7, 0, 0, 1))
	b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{"a", "value"}, [2]string{"a", ""}))
	b.reopen()
	mu.Lock()
	crashes = []*vfs.Mem{}
	mu.Unlock()
	later := millis() + 2*hour
	require.Equal(t, 1, b.clean(later))
	require.Equal(t, 1, b.clean(later+hour))
	require.NoError(t, b.Close())
	require.NotEmpty(t, crashes)
	for i, disk := range crashes {
		b.crash(disk)
		require.EqualValues(t, 3, b.LEO(), "crash %d", i)
		require.Len(t, b.Txns.Producers(), 1, "crash %d", i)
		b.clean(later + 2*hour)
		b.clean(later + 3*hour)
		require.Len(t, b.kept(t), 1, "crash %d", i)
		b.sameAsReplay()
	}
}

func TestProducersExpireAcrossRestarts(t *testing.T) {
	withRestarts(t, Settings{}, func(t *testing.T, b *bench, restart func()) {
		b.add(1, idempotent(1, 0, 0, 1))
		var known []int
		for i := range int32(8) {
			b.add(1, idempotent(2, 0, i, 1))
			b.expireIn(0)
			known = append(known, len(b.Txns.Producers()))
			pass(hour / 4)
			restart()
		}
		require.Equal(t, []int{2, 2, 2, 2, 2, 1, 1, 1}, known)
		b.expireIn(0)
		require.EqualValues(t, 2, b.Txns.Producers()[0].ID)
		stored, err := readAges(b.fs, b.store.dir.path(agesFile))
		require.NoError(t, err)
		require.Len(t, stored.stamps, 6, "one that has expired, and those of the last hour")
	})
}

// After a correction of the clock, producers expire and batches dated ahead are as old as their append.
func TestAgesAfterAClockWasAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		machine := clock.NewMachine()
		machine.Set(1000 * time.Hour)
		dates := clock.New(machine, slog.New(slog.DiscardHandler))
		b := newBench(t, vfs.NewMem(), func(c *Config) { c.Clock, c.Settings.RetentionMillis = dates, hour }).lead(1)
		b.add(1, idempotent(1, 0, 0, 1))
		b.expireIn(1000 * hour)

		machine.Set(0)
		b.add(1, idempotent(2, 0, 0, 1))
		b.add(1, plain(1, 10, millis()+500*hour))
		b.expireIn(0)
		require.Len(t, b.Txns.Producers(), 2)

		pass(hour + 1)
		b.expireIn(0)
		require.Empty(t, b.Txns.Producers())
		require.EqualValues(t, 3, b.retain(millis()))
	})
}

// A producer whose batch takes the offsets of truncated ones is not as old as those.
func TestTruncationTakesStampsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, vfs.NewMem(), nil).lead(1)
		b.add(1, idempotent(1, 0, 0, 1))
		b.add(1, idempotent(1, 0, 1, 5))
		b.expireIn(0)
		pass(2 * hour)
		_, err := b.follow(2).TruncateTo(2, 1)
		require.NoError(t, err)
		b.lead(3).add(3, idempotent(2, 0, 0, 1))
		b.kill()
		b.expireIn(0)
		require.Len(t, b.Txns.Producers(), 1)
		require.EqualValues(t, 2, b.Txns.Producers()[0].ID)
	})
}

// A damaged ages file stops nothing, is reported by Check, and is replaced.
func TestDamagedAges(t *testing.T) {
	b := newBench(t, vfs.NewMem(), nil).lead(1)
	b.add(1, idempotent(1, 0, 0, 1))
	require.NoError(t, b.Close())
	require.NoError(t, vfs.WriteFile(b.fs, b.store.dir.path(agesFile), []byte("damaged")))
	var damaged []string
	Check(b.fs, b.cfg.Dir, 0, func(path, _ string, err error) {
		if err != nil {
			damaged = append(damaged, path)
		}
	})
	require.Equal(t, []string{b.store.dir.path(agesFile)}, damaged)
	b.open()
	b.expireIn(2 * hour)
	require.Empty(t, b.Txns.Producers())
	_, err := readAges(b.fs, b.store.dir.path(agesFile))
	require.NoError(t, err)
}

func FuzzAges(f *testing.F) {
	for _, a := range []*ages{noAges(), {7, []stamp{{1, -5}, {math.MaxInt64, year}}, []hold{{3, year, false}, {9, year, true}}}} {
		b := a.encode()
		f.Add(b[5 : len(b)-4])
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		a, err := decodeAges(frameFile(agesMagic, formatV1, func(b []byte) []byte { return append(b, body...) }))
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			return
		}
		again, err := decodeAges(a.encode())
		require.NoError(t, err)
		require.Equal(t, a, again)
	})
}
