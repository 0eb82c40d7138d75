package promtext

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestText(t *testing.T) {
	b := AppendFamily(nil, "up", "gauge", "Whether it runs.")
	b = AppendSample(b, "up", NoLabels, "1")
	b = AppendSample(b, "up", NoLabels.With("a", "x\\\"\n").With("b", "\xff"), "0.5")
	require.Equal(t, `# HELP up Whether it runs.
# TYPE up gauge
up 1
up{a="x\\\"\n",b="\"\\xff\""} 0.5
`, string(b))
}
