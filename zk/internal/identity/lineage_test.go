package identity

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// led returns l after leaders of the epochs from first to last, each of which has committed ten entries.
func led(l Lineage, first, last uint32, nonce uint64) Lineage {
	for epoch := first; epoch <= last; epoch++ {
		l.Marks = DecodeMarks(l.WithMark(Mark{Epoch: epoch, After: l.Committed, Nonce: nonce}))
		l.Committed = zab.MakeZxid(epoch, 10)
	}
	return l
}

func upTo(l Lineage, epoch, counter uint32) Lineage {
	l.Committed = zab.MakeZxid(epoch, counter)
	return l
}

func TestCompare(t *testing.T) {
	first := upTo(Lineage{}, 1, 10)
	base := led(first, 2, 3, 0)
	for name, c := range map[string]struct {
		a, b Lineage
		want Relation
	}{
		"equal":                          {base, base, Continued},
		"behind":                         {upTo(base, 3, 5), led(base, 4, 9, 1), Continued},
		"behind, in the first epoch":     {first, base, Continued},
		"just before the next mark":      {upTo(base, 4, 1), led(base, 4, 4, 1), Unknown},
		"behind all marks":               {base, led(base, 4, 200, 1), Unknown},
		"behind, in an unmarked epoch":   {upTo(base, 5, 1), led(upTo(base, 5, 10), 6, 7, 1), Unknown},
		"same epochs":                    {led(base, 4, 4, 1), led(base, 4, 9, 2), Collided},
		"other epochs":                   {led(base, 4, 5, 1), led(base, 300, 300, 2), Diverged},
		"more entries in the last epoch": {upTo(base, 3, 11), led(base, 4, 4, 1), Diverged},
		"gone on in unmarked epochs":     {upTo(base, 6, 1), led(base, 4, 4, 1), Diverged},
	} {
		require.Equal(t, c.want, Compare(c.a, c.b), name)
		require.Equal(t, c.want, Compare(c.b, c.a), name)
	}
}

func TestMarksFormat(t *testing.T) {
	marks := []Mark{{Epoch: 2, After: zab.MakeZxid(1, 3), Nonce: 4}}
	golden := []byte{0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4}
	require.Equal(t, golden, AppendMarks(nil, marks))
	require.Equal(t, marks, DecodeMarks(append(golden, 1)))
}
