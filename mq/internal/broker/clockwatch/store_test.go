//go:build integration

package clockwatch

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/slowclock"
)

const storedRecords = `{"1":{"date":5,"reached":9000,"open":[{"from":4,"to":0,"lag":0,"running":true}],
	"closed":[{"from":1,"to":2,"lag":7000}],"correctedAt":7002}}`

func TestDecodeRecords(t *testing.T) {
	all, err := decodeRecords([]byte(storedRecords))
	require.NoError(t, err)
	require.Equal(t, records{1: {
		Date: 5, Reached: 9000, CorrectedAt: 7002,
		Open: []slowclock.Period{{From: 4, Running: true}}, Closed: []slowclock.Period{{From: 1, To: 2, Lag: 7000}},
	}}, all)

	_, err = decodeRecords([]byte(`{"1":{"closed":[{"lag":9223372036854775807}]}}`))
	require.ErrorContains(t, err, "out of range")
}

// No record makes a date earlier, or moves the present one.
func FuzzDecodeRecords(f *testing.F) {
	f.Add([]byte(storedRecords), int32(1), int32(20_000))
	f.Fuzz(func(t *testing.T, data []byte, date, now int32) {
		all, _ := decodeRecords(data)
		for _, r := range all {
			history := slowclock.Resume(r, slowclock.Observation{Now: int64(now)}).History()
			require.GreaterOrEqual(t, history.Correct(int64(date), int64(now)), int64(date))
			require.EqualValues(t, now, history.Correct(int64(now), int64(now)))
		}
	})
}
