package share

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestJoinSources(t *testing.T) {
	require.Empty(t, JoinSources("", " , "))
	require.Equal(t, "a,b,c", JoinSources("c, a", "", "b,a,"))
	require.Equal(t, AllSources, JoinSources("a", AllSources))
	require.Equal(t, AllSources, JoinSources("a", strings.Repeat("b", SourcesBytesMax)))
}
