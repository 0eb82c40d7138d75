package nestedcfg

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
)

func TestDirectoryMayBeSpelledDifferently(t *testing.T) {
	require.NoError(t, CheckDir("Dir", "", "data"))
	require.NoError(t, CheckDir("Dir", "./data/mq-1/", "data", "data/mq-1"))
	require.ErrorContains(t, CheckDir("Dir", "other", "data"), `Dir is "other", but the data is in "data"`)
}

func TestWarningNamesOnlyFieldsThatDiffer(t *testing.T) {
	var o Overridden
	o.Note("Unset", Differs(0, 1))
	o.Note("Same", Differs(1, 1))
	o.Note("Other", Differs(2, 1))
	o.Note("Incomparable", Differs[any]([]int{1}, []int{1}))

	var out testlog.Buffer
	o.Warn("Outer", nil, out.Logger())
	require.Contains(t, out.String(), `fields="Other, Incomparable"`)
}
