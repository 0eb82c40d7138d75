package zklayout

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// diagnose evaluates reports of cut links among brokers 1 to n, which all acknowledge them.
func diagnose(n int32, cut ...link) Diagnosis {
	reports, live := map[int32]Report{}, map[int32]int64{}
	for b := int32(1); b <= n; b++ {
		var r Report
		for _, l := range cut {
			if l.from == b {
				r.Unreached = append(r.Unreached, Registration{Broker: l.to})
			} else if l.to == b {
				r.Acknowledged = append(r.Acknowledged, l.from)
			}
		}
		reports[b], live[b] = r, 0
	}
	return Diagnose(reports, live)
}

func TestWhoIsBlamed(t *testing.T) {
	require.Equal(t, []int32{1}, diagnose(3, link{2, 1}, link{3, 1}).blamed, "nobody reaches it")
	require.Equal(t, []int32{1}, diagnose(3, link{1, 2}, link{1, 3}).blamed, "it reaches nobody")
	require.Equal(t, []int32{1}, diagnose(3, link{2, 1}).blamed, "the first to notice")
	require.Equal(t, []int32{2}, diagnose(2, link{2, 1}, link{1, 2}).blamed, "one of two")

	live := map[int32]int64{1: 5, 2: 5, 3: 5}
	accuser := Report{Incarnation: 5, Unreached: []Registration{{2, 5}, {3, 5}}}
	for name, c := range map[string]struct {
		second Report
		blamed []int32
	}{
		"the others may be dead":        {Report{Incarnation: 5}, nil},
		"one has acknowledged":          {Report{Incarnation: 5, Acknowledged: []int32{1}}, []int32{1}},
		"in an earlier incarnation":     {Report{Incarnation: 4, Acknowledged: []int32{1}}, nil},
		"it gives way for its own disk": {Report{Incarnation: 5, Acknowledged: []int32{1}, Disk: DiskFull}, nil},
	} {
		require.Equal(t, c.blamed, Diagnose(map[int32]Report{1: accuser, 2: c.second}, live).blamed, name)
	}
}

// Whichever links are cut, some broker is left, and those that are left reach each other.
func TestTheUnblamedReachEachOther(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 500 {
		n := 2 + rng.Int32N(5)
		var cut []link
		for range rng.IntN(20) {
			if l := (link{1 + rng.Int32N(n), 1 + rng.Int32N(n)}); l.from != l.to {
				cut = append(cut, l)
			}
		}
		d := diagnose(n, cut...)
		require.Less(t, len(d.blamed), int(n), "%v", cut)
		for _, l := range cut {
			require.True(t, d.Blamed(l.from) || d.Blamed(l.to), "%v", cut)
		}
	}
}

func TestReportFormat(t *testing.T) {
	r := Report{Incarnation: 7, Disk: DiskStalled, Partitions: map[ID][]int32{{1}: {0, 2}}, Unreached: []Registration{{2, 3}}, Acknowledged: []int32{3}}
	require.Equal(t, `{"version":1,"incarnation":7,"disk":"stalled","partitions":{"AQAAAAAAAAAAAAAAAAAAAA":[0,2]},`+
		`"unreached":[{"broker":2,"incarnation":3}],"acknowledged":[3]}`, string(EncodeReport(r)))
	for _, r := range []Report{r, {Disk: DiskFull}, {Disk: DiskFull, Partitions: map[ID][]int32{}}} {
		back, err := DecodeReport(EncodeReport(r))
		require.NoError(t, err)
		require.Equal(t, r, back)
	}
	_, err := DecodeReport([]byte(`{"disk":"full"}`))
	require.ErrorIs(t, err, errUnversioned)
}
