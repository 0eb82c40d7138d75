//go:build integration

package tidy_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// idList says what short names such as P4 or Z26 mean.
const idList = ".github/IDS.md"

var (
	idRow  = regexp.MustCompile(`(?m)^\| ([A-Z]\d+(?:, [A-Z]\d+)*) \|`)
	idUsed = regexp.MustCompile(`\b[PRZKENWS]\d{1,2}\b(?:(?:-| to )[PRZKENWS]\d{1,2}\b)?`)
)

// Every id in a comment or a document is explained in idList.
func TestIDsAreExplained(t *testing.T) {
	list, err := os.ReadFile(filepath.Join(root, idList))
	require.NoError(t, err)
	known := make(map[string]bool)
	for _, m := range idRow.FindAllStringSubmatch(string(list), -1) {
		for id := range strings.SplitSeq(m[1], ", ") {
			require.False(t, known[id], "%s: %s is there twice", idList, id)
			known[id] = true
		}
	}
	require.Greater(t, len(known), 100)
	used := make(map[string]bool)
	look := func(where, text string) {
		for _, m := range idUsed.FindAllString(text, -1) {
			for _, id := range idRange(m) {
				used[id] = true
				if !known[id] {
					t.Errorf("%s: %s is not in %s", where, id, idList)
				}
			}
		}
	}
	for _, f := range sources(t) {
		for _, c := range f.ast.Comments {
			look(f.path, c.Text())
		}
	}
	walk(t, func(path string, d fs.DirEntry) {
		if !d.IsDir() && filepath.Ext(path) == ".md" && path != idList {
			text, err := os.ReadFile(filepath.Join(root, path))
			require.NoError(t, err)
			look(path, string(text))
		}
	})
	for id := range known {
		if !used[id] && (id[0] == 'E' || id[0] == 'N' || id[0] == 'W') {
			t.Errorf("%s: nothing speaks of %s", idList, id)
		}
	}
}

// idRange spells out Z1-Z11.
func idRange(text string) []string {
	ids := regexp.MustCompile(`[A-Z]\d+`).FindAllString(text, -1)
	if len(ids) < 2 || ids[0][0] != ids[1][0] {
		return ids
	}
	from, _ := strconv.Atoi(ids[0][1:])
	to, _ := strconv.Atoi(ids[1][1:])
	all := ids[:0:0]
	for n := from; n <= to; n++ {
		all = append(all, ids[0][:1]+strconv.Itoa(n))
	}
	return all
}
