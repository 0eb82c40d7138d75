package sharepartition

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// withUnsavedAccept returns a partition with three records of one key, of which the first has just been accepted.
func withUnsavedAccept(t *testing.T) *Partition {
	p := NewPartition(0, "", &share.Settings{DeliveriesMax: 5, LocksMax: 100, LockDuration: 1, Ordered: true}, share.State{})
	p.SavesAcceptsLater = true
	p.Acquire(0, &Fetch{Records: 3, Bytes: 1}, oneBatch(3))
	change, code, _ := p.Acknowledge(0, 0, []share.Ack{{Verdicts: []int8{share.Accept}}})
	require.Equal(t, kerr.None, code)
	require.Zero(t, change)
	require.False(t, p.Unsaved())
	return p
}

func TestOnlyAnAcceptTakesEffectWithoutASave(t *testing.T) {
	for _, verdict := range []int8{share.Release, share.Reject} {
		p := withUnsavedAccept(t)
		f := Fetch{Records: 3, Bytes: 1}
		p.Acquire(0, &f, oneBatch(3))
		require.Len(t, f.Got, 1, "the key's next record")

		change, code, _ := p.Acknowledge(0, 0, []share.Ack{{First: 1, Last: 1, Verdicts: []int8{verdict}}})
		require.Equal(t, kerr.None, code)
		require.False(t, p.IsSaved(change))
	}
}

func TestUnsavedAcceptsAreSavedBeforeAPartitionEnds(t *testing.T) {
	for name, end := range map[string]func(*Partition){
		"on request":    func(p *Partition) { p.SaveAccepts() },
		"a session end": func(p *Partition) { p.Leave(0, 0, true) },
		"a handover":    func(p *Partition) { p.Retire() },
	} {
		p := withUnsavedAccept(t)
		require.False(t, p.Idle(), name)
		require.False(t, p.OnlyConfirms(), name)
		end(p)
		require.True(t, p.Unsaved(), name)

		state, change := p.Change()
		require.EqualValues(t, 1, new(new(share.State).WithChange(&state)).Start(), name)
		require.Equal(t, change, p.SaveAccepts(), "the change is in flight")
		p.Saved(0)
		require.Zero(t, p.SaveAccepts(), name)
		require.True(t, p.Idle(), name)
	}
}

func TestRetiredPartitionSavesEachAccept(t *testing.T) {
	p := withUnsavedAccept(t)
	p.Acquire(0, &Fetch{Records: 1, Bytes: 1}, oneBatch(3))
	p.Retire()
	change, _, _ := p.Acknowledge(0, 0, []share.Ack{{First: 1, Last: 1, Verdicts: []int8{share.Accept}}})
	require.False(t, p.IsSaved(change))
}

// Fetches, verdicts and the two halves of a save come in any order, and SavesAcceptsLater changes meanwhile. A second
// partition, which continues from the stored state, must then deliver exactly the records that are unfinished.
func TestStoreLearnsOfEveryUnsavedAccept(t *testing.T) {
	const records, steps = 200, 150
	for _, seed := range sim.Seeds(t, "1-2000", "1-200") {
		r := rand.New(rand.NewPCG(seed, 0))
		settings := &share.Settings{DeliveriesMax: 1000, LocksMax: 100, LockDuration: 1, Ordered: r.IntN(2) == 0, EntriesMax: 20 + r.IntN(400)}
		page := oneBatch(records)
		for i := range page.Records {
			page.Records[i].Key = []byte{byte(r.IntN(4))}
		}

		first := &drivenPartition{t: t, p: NewPartition(0, "", settings, share.State{}), page: page, accepted: map[int64]bool{}}
		for range steps {
			first.p.SavesAcceptsLater = r.IntN(8) > 0
			switch r.IntN(8) {
			case 0:
				first.advanceSave()
			case 1:
				first.settle(r, share.Release)
			case 2, 3:
				first.fetch(1 + r.IntN(8))
			default:
				first.settle(r, share.Accept)
			}
		}
		first.p.SaveAccepts()
		for !first.p.AllWritten() {
			first.advanceSave()
		}

		second := &drivenPartition{t: t, p: NewPartition(0, "", settings, first.stored), page: page, accepted: first.accepted}
		second.p.SavesAcceptsLater = true
		for range 3 * records {
			second.fetch(1)
			second.settle(r, share.Accept)
			second.advanceSave()
		}
		require.Len(t, second.accepted, records, "seed %d", seed)
	}
}

// drivenPartition is a Partition with its log, its only member and its Store.
type drivenPartition struct {
	t        *testing.T
	p        *Partition
	page     *share.Page
	stored   share.State
	inFlight *share.State
	held     []int64
	accepted map[int64]bool
}

func (d *drivenPartition) fetch(records int) {
	f := Fetch{Records: records, Bytes: 1, Strict: true}
	for range 10 {
		if _, wants := d.p.NextReadOffset(&f); !wants {
			return
		}
		d.p.Acquire(0, &f, d.page)
		for _, got := range f.Got {
			require.False(d.t, d.accepted[got.Offset], "offset %d is redelivered", got.Offset)
			d.held = append(d.held, got.Offset)
		}
	}
}

func (d *drivenPartition) settle(r *rand.Rand, verdict int8) {
	if len(d.held) == 0 {
		return
	}
	i := r.IntN(len(d.held))
	offset := d.held[i]
	d.held = slices.Delete(d.held, i, i+1)
	_, code, why := d.p.Acknowledge(0, 0, []share.Ack{{First: offset, Last: offset, Verdicts: []int8{verdict}}})
	require.Equal(d.t, kerr.None, code, why)
	if verdict == share.Accept {
		d.accepted[offset] = true
	}
}

// advanceSave completes the change in flight, or else sends the next one.
func (d *drivenPartition) advanceSave() {
	if d.inFlight != nil {
		d.stored = d.stored.WithChange(d.inFlight)
		d.inFlight = nil
		d.p.Saved(0)
	} else if d.p.Unsaved() {
		change, _ := d.p.Change()
		d.inFlight = &change
	}
}
