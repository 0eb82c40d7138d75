//go:build integration

package upkeep

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
)

func TestMemoryWarningComesAtEachDoubling(t *testing.T) {
	var w memoryWatch
	var log testlog.Buffer
	for _, step := range []struct{ mebibytes, warnings int }{
		{255, 0}, {256, 1}, {511, 1}, {100, 1}, {300, 1}, {512, 2}, {5000, 3}, {8000, 3}, {8192, 4},
	} {
		w.check(log.Logger(), map[string]int64{"small": 1 << 20, "large": int64(step.mebibytes-1) << 20})
		require.Equal(t, step.warnings, log.Count(`"largest topic"=large`), "at %d MiB", step.mebibytes)
	}
}
