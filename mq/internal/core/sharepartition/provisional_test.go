package sharepartition

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

func TestProvisionalRecordIsOrderedBeforeAStarvedOne(t *testing.T) {
	coalesce := []batch.RecordHeader{{Key: share.HeaderCoalesce, Value: []byte("1")}}
	var builder batch.Builder
	for i, headers := range [][]batch.RecordHeader{nil, coalesce, coalesce, coalesce} {
		require.NoError(t, builder.Append(1, []byte("key"), []byte{byte(i)}, headers))
	}
	page := &share.Page{To: 4}
	for r := builder.Records(); r.Next(); {
		page.Records = append(page.Records, share.Record{Record: r.Record()})
	}

	set := share.Settings{DeliveriesMax: 5, LockDuration: 1000, LocksMax: 100, EntriesMax: 6}
	p := NewPartition(1, "g", &set, share.State{})
	p.Host = &unwantedJobs{page: page}
	save := func() {
		for p.Unsaved() {
			p.Change()
			p.Saved(1)
		}
	}
	p.ReadAhead(1, page, page.To)
	_, _, refusal := p.Cancel(1, []Target{{Offset: 1}})
	require.NoError(t, refusal)
	save()
	require.Equal(t, starved, p.entryAt(2).phase)

	ordered := set
	ordered.Ordered = true
	p.Configure(&ordered)
	fetch := func() (got []int64) {
		f := &Fetch{Holder: 1, Records: 10, Bytes: 1000, Now: 1}
		for offset, ok := p.NextReadOffset(f); ok && offset < page.To; offset, ok = p.NextReadOffset(f) {
			p.Acquire(1, f, page)
			save()
			for _, d := range f.Got {
				got = append(got, d.Offset)
			}
		}
		return got
	}
	for _, want := range []int64{0, 2, 3} {
		require.Equal(t, []int64{want}, fetch())
		p.Acknowledge(1, 1, []share.Ack{{First: want, Last: want, Verdicts: []int8{share.Accept}}})
		save()
	}
}

// readAheadTest has a random log of the keys "a", "b" and none, and a Partition that reads it in small pages.
type readAheadTest struct {
	*Partition
	t        *testing.T
	random   *rand.Rand
	records  []share.Record
	pageSize int64
	stored   share.State
}

func (s *readAheadTest) StableEnd() int64 { return int64(len(s.records)) }

func (s *readAheadTest) ReserveCover() bool { return false }

func newReadAheadTest(t *testing.T, seed uint64) *readAheadTest {
	random := rand.New(rand.NewPCG(seed, 1))
	var builder batch.Builder
	hasVersions := random.IntN(2) == 0
	for i := range 4 + random.IntN(14) {
		var headers []batch.RecordHeader
		if random.IntN(3) == 0 {
			headers = append(headers, batch.RecordHeader{Key: share.HeaderCoalesce, Value: []byte("1")})
		}
		if hasVersions && random.IntN(3) == 0 {
			id := []byte{byte(random.IntN(2))}
			headers = append(headers, batch.RecordHeader{Key: share.HeaderReplace, Value: []byte("1")}, batch.RecordHeader{Key: share.HeaderID, Value: id})
		}
		key := [][]byte{[]byte("a"), []byte("b"), nil}[random.IntN(3)]
		require.NoError(t, builder.Append(1, key, []byte{byte(i)}, headers))
	}

	s := &readAheadTest{t: t, random: random, pageSize: 1 + random.Int64N(int64(builder.Count()))}
	for r := builder.Records(); r.Next(); {
		s.records = append(s.records, share.Record{Record: r.Record(), Batch: len(s.records)})
	}
	return s
}

func (s *readAheadTest) lead(set share.Settings) {
	s.Partition = NewPartition(1, "g", &set, s.stored)
	s.Host = s
}

func (s *readAheadTest) page(from int64) *share.Page {
	to := min(from+s.pageSize, s.StableEnd())
	return &share.Page{From: from, To: to, Records: s.records[from:to]}
}

func (s *readAheadTest) save() {
	for s.Unsaved() {
		change, _ := s.Change()
		s.stored = s.stored.WithChange(&change)
		s.Saved(1)
	}
}

// cancelOne reads ahead to a random record, and cancels it. It returns that offset, or -1 if the record has no entry.
func (s *readAheadTest) cancelOne() int64 {
	end := 1 + s.random.Int64N(s.StableEnd())
	for from, ok := s.ReadAheadOffset(end); ok; from, ok = s.ReadAheadOffset(end) {
		s.ReadAhead(1, s.page(from), end)
	}
	s.save()
	offset := s.random.Int64N(end)
	if cancelled, _, _ := s.Cancel(1, []Target{{Offset: offset}}); cancelled == 0 {
		return -1
	}
	return offset
}

func (s *readAheadTest) fetch() (offsets []int64) {
	f := &Fetch{Holder: 1, Records: 99, Bytes: 1 << 20, Now: 1}
	for from, ok := s.NextReadOffset(f); ok && from < s.StableEnd(); from, ok = s.NextReadOffset(f) {
		s.Acquire(1, f, s.page(from))
		for _, d := range f.Got {
			offsets = append(offsets, d.Offset)
		}
	}
	s.save()
	return offsets
}

// A cancellation reads ahead, and then the first receiver asks for order or turns. Its save may still be under way.
func TestRuleOrderHoldsForRecordsThatWereReadAhead(t *testing.T) {
	const revivingSeed = 88551 // a backlog would begin before the cancelled record
	for _, seed := range append(sim.Seeds(t, "1-20000", "1-2000"), revivingSeed) {
		s := newReadAheadTest(t, seed)
		set := share.Settings{DeliveriesMax: 5, LockDuration: 1000, LocksMax: 100, Turns: s.random.IntN(4) == 0}
		if s.random.IntN(2) == 0 {
			set.EntriesMax = 6 + s.random.IntN(12)
		}
		s.lead(set)
		cancelled := s.cancelOne()
		if s.random.IntN(4) > 0 {
			s.save()
		}
		set.Ordered = s.random.IntN(4) > 0
		set.Turns = set.Turns || s.random.IntN(3) == 0
		set.DuplicateWindow = 1 // the records are judged again also without order
		s.Configure(new(set))

		var ran []int64
		lastOfKey := map[string]int64{}
		for range 3*len(s.records) + 9 {
			running := map[string]bool{}
			for _, offset := range s.fetch() {
				key := string(s.records[offset].Key)
				last, hasRun := lastOfKey[key]
				overtakes := running[key] || (hasRun && last >= offset)
				require.False(t, overtakes && set.Ordered && key != "", "seed %d: %d runs beside or after %d", seed, offset, last)
				running[key] = true
				lastOfKey[key] = offset
				ran = append(ran, offset)
				s.Acknowledge(1, 1, []share.Ack{{First: offset, Last: offset, Verdicts: []int8{share.Accept}}})
			}
			s.save()
			if s.random.IntN(4) == 0 {
				s.lead(set)
			}
		}

		require.Equal(t, s.StableEnd(), s.stored.Start(), "seed %d: a record is stranded", seed)
		require.NotContains(t, ran, cancelled, "seed %d", seed)
		for _, r := range s.records {
			mayBeSkipped := r.Offset == cancelled || share.ReplacingID(&r.Record) != nil
			require.True(t, mayBeSkipped || slices.Contains(ran, r.Offset), "seed %d: %d is lost", seed, r.Offset)
		}
	}
}

// A fetch has granted turns, and reads its page when a receiver asks for order and a duplicate window.
func TestDuplicateWithATurnBreaksNoOrder(t *testing.T) {
	id := batch.RecordHeader{Key: share.HeaderID, Value: []byte("x")}
	mark := batch.RecordHeader{Key: share.HeaderAsks, Value: share.Guarantees{Ordered: true}.Mark("g")}
	var builder batch.Builder
	for i, headers := range [][]batch.RecordHeader{{id}, {id, mark}, {mark}} {
		require.NoError(t, builder.Append(1, []byte("a"), []byte{byte(i)}, headers))
	}
	s := &readAheadTest{t: t, pageSize: 3}
	for r := builder.Records(); r.Next(); {
		s.records = append(s.records, share.Record{Record: r.Record(), Batch: len(s.records)})
	}
	set := share.Settings{DeliveriesMax: 5, LockDuration: 1000, LocksMax: 100, Turns: true}
	s.lead(set)

	f := &Fetch{Holder: 1, Records: 9, Bytes: 1 << 20, Now: 1}
	s.NextReadOffset(f)
	s.Acquire(1, f, s.page(0))
	s.NextReadOffset(f)
	require.Equal(t, []int64{0, 1}, s.freeOffsets)

	set.Ordered = true
	set.DuplicateWindow = 1000
	s.Configure(&set)
	require.Empty(t, s.fetch()) // it rereads and saves
	for _, want := range []int64{0, 2} {
		require.Equal(t, []int64{want}, s.fetch())
		s.Acknowledge(1, 1, []share.Ack{{First: want, Last: want, Verdicts: []int8{share.Accept}}})
		s.save()
	}
}
