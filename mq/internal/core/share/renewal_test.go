package share

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRenewalsSurviveEncoding(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	text := func() string { return strings.Repeat("é", rng.IntN(renewalTextMax/2+1)) }
	var list []Renewal
	var granted []bool
	var b []byte
	for range 50 {
		n := Renewal{text(), text(), text(), rng.Uint64()}
		list, granted, b = append(list, n), append(granted, rng.IntN(2) == 0), n.AppendTo(b)
		parsed, err := ParseRenewals(b)
		require.NoError(t, err)
		require.Equal(t, list, parsed)
		_, err = ParseRenewals(b[:len(b)-1])
		require.Error(t, err)
		now, got := ParseRenewed(EncodeRenewed(77, granted), len(list))
		require.Equal(t, int64(77), now)
		require.Equal(t, granted, got)
	}
	_, got := ParseRenewed(EncodeRenewed(77, []bool{true}), 2)
	require.Equal(t, []bool{false, false}, got)
	_, err := ParseRenewals(make([]byte, 4*(RenewalsMax+1)))
	require.Error(t, err)
}

func FuzzParseRenewals(f *testing.F) {
	f.Add((&Renewal{"group", "member", "topic", 9}).AppendTo(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		ParseRenewed(b, 3)
		list, _ := ParseRenewals(b)
		for _, n := range list {
			again, err := ParseRenewals(n.AppendTo(nil))
			require.NoError(t, err)
			require.Equal(t, []Renewal{n}, again)
		}
	})
}
