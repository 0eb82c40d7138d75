package delay

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

const hour = 3_600_000

// dailyAt ticks at some hours of each day, in ascending order.
type dailyAt []int64

func (c dailyAt) After(time int64) int64 {
	for day := time / (24 * hour); ; day++ {
		for _, h := range c {
			if tick := (24*day + h) * hour; tick > time {
				return tick
			}
		}
	}
}

func (c dailyAt) Latest(tick, time int64) int64 {
	for c.After(tick) <= time {
		tick = c.After(tick)
	}
	return tick
}

// scheduleAt returns a schedule that was written at one hour, and waits for another.
func scheduleAt(t *testing.T, text string, written, next int64, more ...batch.RecordHeader) *batch.Record {
	var b batch.Builder
	require.NoError(t, b.Append(written*hour, nil, nil, append(more,
		batch.RecordHeader{Key: share.HeaderID, Value: []byte("charge")},
		batch.RecordHeader{Key: share.HeaderReplace, Value: []byte("1")},
		batch.RecordHeader{Key: HeaderRepeat, Value: []byte(text)},
		batch.RecordHeader{Key: HeaderAt, Value: WaitText(next * hour)},
	)))
	r := b.Records()
	require.True(t, r.Next())
	return new(r.Record())
}

func TestTickOfOtherZoneRulesIsNotFollowedByTheLeadersOwn(t *testing.T) {
	for name, test := range map[string]struct {
		own           dailyAt
		planned, want int64
	}{
		"equal rules":                     {dailyAt{8, 9}, 8, 8},
		"the own tick is later":           {dailyAt{9}, 8, 9},
		"the own tick has passed":         {dailyAt{7}, 8, 8},
		"it may stand for either":         {dailyAt{7, 9}, 8, 8},
		"the own tick is another one":     {dailyAt{11}, 8, 8},
		"two own ticks follow each other": {dailyAt{9, 10}, 8, 9},
	} {
		p := new(Names).PositionOf(scheduleAt(t, "daily", 1, test.planned), test.own, test.planned*hour)
		require.Equal(t, test.want*hour, p.Next, name)
	}
}

// The tick of 8:00 is sent. Then a leader whose calendar has 9:00 gets a new version.
func TestScheduleThatIsSentAgainUnderOtherZoneRules(t *testing.T) {
	for text, want := range map[string]int64{"unchanged": 24 + 9, "edited": 9} {
		var n Names
		ticked := scheduleAt(t, "unchanged", 8, 24+8, batch.RecordHeader{Key: HeaderLast, Value: WaitText(8 * hour)})
		key, _ := nameOf(ticked, Address{})
		n.noteLastTick(key, ticked)
		require.Equal(t, want*hour, n.PositionOf(scheduleAt(t, text, 8, 9), dailyAt{9}, 9*hour).Next, text)
	}
}
