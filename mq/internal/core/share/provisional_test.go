package share

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

func TestProvisionalRecordIsOrderedBeforeAStarvedOne(t *testing.T) {
	coalesce := []batch.RecordHeader{{Key: HeaderCoalesce, Value: []byte("1")}}
	var builder batch.Builder
	for i, headers := range [][]batch.RecordHeader{nil, coalesce, coalesce, coalesce} {
		require.NoError(t, builder.Append(1, []byte("key"), []byte{byte(i)}, headers))
	}
	page := &Page{To: 4}
	for r := builder.Records(); r.Next(); {
		page.Records = append(page.Records, Record{Record: r.Record()})
	}

	set := Settings{DeliveriesMax: 5, LockDuration: 1000, LocksMax: 100, EntriesMax: 6}
	p := NewPartition(1, "g", &set, State{})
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
		p.Acknowledge(1, 1, []Ack{{First: want, Last: want, Verdicts: []int8{Accept}}})
		save()
	}
}
