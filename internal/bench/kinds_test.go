package bench

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestKinds(t *testing.T) {
	for _, kind := range Kinds {
		synctest.Test(t, func(t *testing.T) {
			_, err := kind.Measure(t.Context(), min(kind.N, 20))
			require.NoError(t, err, kind.Name)
		})
	}
}
