package queuehost

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

func TestSubscribersShareTheNewestPage(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		members := []*fakeMember{t.member("a", "m"), t.member("b", "m"), t.member("c", "m")}
		for _, m := range members {
			require.Empty(t, m.fetch(1))
		}
		elapse(sweepPeriod / 2) // the sweeper reads the log too, at each full second
		log := t.logs["jobs"]
		for _, value := range []string{"first", "second"} {
			t.send(job(value))
			log.change(func() { log.reads = 0 })
			for _, m := range members {
				require.Equal(t, value, m.fetch(1))
			}
			log.change(func() { require.Equal(t, 1, log.reads) })
		}
	})
}

func TestSharedPageHasNoDeletedRecordForAnotherSubscriber(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		early, late := t.member("a", "m"), t.member("b", "m")
		require.Empty(t, early.fetch(1))
		require.Empty(t, late.fetch(1))
		elapse(sweepPeriod / 2)
		t.send(job("deleted"), job("kept"))
		require.Equal(t, "deleted", early.fetch(1))

		t.logs["jobs"].DeleteRecords(1)
		require.Equal(t, "kept", late.fetch(1))
	})
}

func TestTurnsOfManyKeysReadTheLogRarely(t *testing.T) {
	const keys, jobsOfKey, rounds = 300, 64, 10
	withCluster(t, self, func(t *fakeCluster) {
		t.s.cfg.CacheBytesMax = 4 * excerptBytesMax
		t.declare("g", func(s *share.Settings) {
			s.Turns = true
			s.LocksMax = keys
		})
		for key := range keys { // each key has a page, and together they exceed excerptBytesMax
			jobs := make([]message, jobsOfKey)
			for i := range jobs {
				jobs[i] = message{key: fmt.Append(nil, key), value: fmt.Appendf(nil, "%02048d", i)}
			}
			t.send(jobs...)
		}

		m := t.member("g", "m")
		for round := range rounds {
			require.Equal(t, keys, strings.Count(m.fetch(keys), fmt.Sprintf("%02048d", round)))
			var offsets []int64
			for key := range keys {
				offsets = append(offsets, int64(key*jobsOfKey+round))
			}
			m.ack(share.Accept, offsets...)
		}
		log := t.logs["jobs"]
		log.change(func() { require.Less(t, log.reads, rounds*keys/2) })
	})
}

func TestKeyThatOutrunsItsExcerptsKeepsItsOrder(t *testing.T) {
	const keys, batches, jobsOfBatch = 512, 8, 12
	const jobBytes = excerptBytesMax / keys / 3 // a key's share has room for two
	withCluster(t, self, func(t *fakeCluster) {
		t.s.cfg.CacheBytesMax = 4 * excerptBytesMax
		t.declare("g", func(s *share.Settings) {
			s.Turns = true
			s.LocksMax = 2 * keys
		})
		var want []string
		for range batches {
			jobs := make([]message, jobsOfBatch)
			for i := range jobs {
				want = append(want, fmt.Sprint(len(want)))
				jobs[i] = message{key: []byte("busy"), value: fmt.Appendf(nil, "%-*s", jobBytes, want[len(want)-1])}
			}
			t.send(jobs...)
		}
		for key := range keys - 1 { // these also push the busy key's pages out of the cache
			t.send(message{key: fmt.Appendf(nil, "%1024d", key)})
		}

		m := t.member("g", "m")
		require.Equal(t, want[:1], strings.Fields(m.fetch(keys)))
		require.Equal(t, want[1:1+scatteredRecordsMin], strings.Fields(m.fetch(scatteredRecordsMin)))
	})
}

func TestShortPageDisplacesNoLongOne(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.send(make([]message, longPageRecordsMin)...)
		d := &dispatcher{log: t.logs["jobs"]}
		d.users.Store(dispatchGroupsMin)
		long, _ := d.read(0, 0, true)

		t.send(job("newest"))
		d.read(0, longPageRecordsMin, true)
		require.Same(t, long, d.shared(0, 0, true))
	})
}

// The bits of kept are the records that compaction has left in a batch, and those of listed the offsets of Page.Only.
func FuzzPageOfListedRecords(f *testing.F) {
	f.Add(uint16(0xffff), uint16(0x8125))
	f.Add(uint16(0x5a72), uint16(0xc3a7))
	f.Fuzz(func(t *testing.T, kept, listed uint16) {
		decode := func(b []byte, only []int64) *page {
			h, whole, _, err := batch.Cut(b)
			require.NoError(t, err)
			pg := &page{Only: only}
			require.NoError(t, pg.add(h, whole, new([]batch.AbortedTxn)))
			require.EqualValues(t, 116, pg.To)
			return pg
		}
		var b batch.Builder
		for i := range 16 {
			require.NoError(t, b.Append(0, nil, fmt.Appendf(nil, "%*d", 10*i, i), nil))
		}
		full := decode(b.Build(batch.Spec{BaseOffset: 100}), nil)

		var section []byte
		var count int32
		var want []share.Record
		only := []int64{5}
		for i, r := range full.Records {
			if kept>>i&1 != 0 {
				section = append(section, r.Raw...)
				count++
			}
			if listed>>i&1 != 0 {
				only = append(only, r.Offset)
			}
			if (kept&listed)>>i&1 != 0 {
				want = append(want, r)
			}
		}
		reduced := batch.AppendReduced(nil, full.batches[0].Header, section, batch.None, count, 0)
		require.Equal(t, want, decode(reduced, only).Records)
	})
}
