package share

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPreconditionHasItsWireFormat(t *testing.T) {
	require.Equal(t, "2/prod.mail/a%2Cb%2Fc%20100%25", Precondition{Queue: "a,b/c 100%", Topic: "prod.mail", Jobs: true, Levels: 2}.String())
	require.Equal(t, "e/mail/audit", Precondition{Queue: "audit", Topic: "mail"}.String())
}

func TestPreconditionKeepsAnyNameOfAQueue(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		name := make([]byte, 1+rng.IntN(20))
		for i := range name {
			name[i] = byte(rng.Uint32())
		}
		want := Precondition{Queue: string(name), Topic: "mail", Jobs: rng.IntN(2) == 0}
		if want.Jobs {
			want.Levels = rng.IntN(PrioritiesMax + 1)
		}
		require.NotContains(t, want.String(), PreconditionSeparator)

		got, err := ParsePrecondition(want.String())
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func TestMalformedPreconditionIsNamed(t *testing.T) {
	for _, text := range []string{"", "0", "0/mail", "0/mail/", "0//mail", "x/mail/mail", "-1/mail/mail", "17/mail/mail", "0/mail/%zz"} {
		_, err := ParsePrecondition(text)
		require.ErrorContains(t, err, `"`+text+`"`)
	}
}

func FuzzParsePrecondition(f *testing.F) {
	f.Add("2/prod.mail/a%2Cb")
	f.Fuzz(func(t *testing.T, text string) {
		parsed, err := ParsePrecondition(text)
		if err != nil {
			return
		}
		again, err := ParsePrecondition(parsed.String())
		require.NoError(t, err)
		require.Equal(t, parsed, again)
	})
}
