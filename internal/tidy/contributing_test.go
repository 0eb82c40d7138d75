//go:build integration

package tidy_test

import (
	"fmt"
	"io/fs"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// .ci/near reads the first table of CONTRIBUTING.md, and would run too few tests if a path there were stale.
func TestContributingNamesFilesAndSuitesThatExist(t *testing.T) {
	_, table, found := strings.Cut(readPage(t, ".github/CONTRIBUTING.md"), "\n| to change | edit | suites |")
	require.True(t, found)
	table, _, _ = strings.Cut(table, "\n\n")
	rows := strings.Split(table, "\n")[2:] // after the rest of the heading, and the rule
	require.NotEmpty(t, rows)
	for _, row := range rows {
		require.Empty(t, stalePaths(t, row))
	}
}

func TestContributingCheckFindsPlantedFaults(t *testing.T) {
	require.Equal(t, []string{"no file matches mq/cart*", "mq/docs has no tests"},
		stalePaths(t, "| carts | `mq/queue*`, `mq/cart*` | `mq/mqtest`, `mq/docs` |"))
}

// stalePaths describes the paths in a row's second and third column that match no file, or no test.
func stalePaths(t *testing.T, row string) (stale []string) {
	matches := func(pattern string) bool {
		files, err := fs.Glob(os.DirFS(root), pattern)
		require.NoError(t, err)
		return len(files) > 0
	}
	cells := strings.Split(strings.NewReplacer("`", "", ",", "").Replace(row), "|")
	require.Greater(t, len(cells), 4, row)

	for pattern := range strings.FieldsSeq(cells[2]) {
		if !matches(pattern) {
			stale = append(stale, fmt.Sprint("no file matches ", pattern))
		}
	}
	for suite := range strings.FieldsSeq(cells[3]) {
		if !matches(suite + "/*_test.go") {
			stale = append(stale, suite+" has no tests")
		}
	}
	return stale
}
