package harness

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestClearlyWorse(t *testing.T) {
	for _, c := range []struct {
		runs, ours, reference int
		want                  bool
	}{
		{20, 8, 0, false}, // the chance is 0.0016
		{20, 9, 0, true},  // 0.0006
		{20, 20, 20, true},
		{200, 18, 13, false},
		{9000, 353, 1012, false},
		{9000, 1012, 353, true},
	} {
		require.Equal(t, c.want, clearlyWorse(c.runs, c.ours, c.reference), "%+v", c)
	}
}
