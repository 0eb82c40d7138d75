package script

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// CheckPage compares want with the generated part of a Markdown page, which stands between the lines
// "<!-- generated: NAME -->" and "<!-- end -->". With -rewrite it replaces that part instead.
func CheckPage(t *testing.T, path, name, want string) {
	t.Helper()
	page, err := os.ReadFile(path)
	require.NoError(t, err)

	begin := "<!-- generated: " + name + " -->\n"
	end := "<!-- end -->"
	before, rest, _ := strings.Cut(string(page), begin)
	got, after, found := strings.Cut(rest, end)
	require.True(t, found, "%s has no generated part %q", path, name)

	want = "\n" + want + "\n" // blank lines keep the comments out of a table
	if *rewrite {
		require.NoError(t, os.WriteFile(path, []byte(before+begin+want+end+after), 0o600))
		return
	}
	require.Equal(t, want, got, "%s is out of date: run this test with -rewrite", path)
}
