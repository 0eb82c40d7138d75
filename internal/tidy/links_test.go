//go:build integration

package tidy_test

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const repositoryURL = "https://github.com/vivarium-go/vivarium/blob/main/"

var (
	markdownLink = regexp.MustCompile(`(?:\]\(|<img src=")([^)"]+)`)
	codeBlock    = regexp.MustCompile("(?ms)^```(\\w*)\n(.*?)^```$")
	heading      = regexp.MustCompile(`(?m)^#+ (.*)`)
	notInAnchor  = regexp.MustCompile(`[^\w -]`)
	pageName     = regexp.MustCompile(`[\w:/.-]+\.md\b(#[\w-]+)?`)
)

func readPage(t *testing.T, page string) string {
	data, err := os.ReadFile(filepath.Join(root, page))
	require.NoError(t, err)
	return string(data)
}

// prose returns a page without its fenced code.
func prose(t *testing.T, page string) string {
	return codeBlock.ReplaceAllString(readPage(t, page), "")
}

// anchors returns the anchors that GitHub gives to a page's headings.
func anchors(t *testing.T, page string) (all []string) {
	for _, m := range heading.FindAllStringSubmatch(prose(t, page), -1) {
		words := notInAnchor.ReplaceAllString(strings.ToLower(m[1]), "")
		all = append(all, strings.ReplaceAll(words, " ", "-"))
	}
	return all
}

// checkLink checks a target, which is a path from the root with an optional anchor.
func checkLink(t *testing.T, from, target string) {
	file, anchor, _ := strings.Cut(target, "#")
	if _, err := os.Stat(filepath.Join(root, file)); err != nil {
		t.Errorf("%s: there is no %s", from, file)
		return
	}
	if anchor != "" && !slices.Contains(anchors(t, file), anchor) {
		t.Errorf("%s: %s has no heading #%s", from, file, anchor)
	}
}

// Links between documents lead to a file, and to a heading in it.
func TestLinks(t *testing.T) {
	walk(t, func(page string, d fs.DirEntry) {
		if d.IsDir() || path.Ext(page) != ".md" {
			return
		}
		for _, m := range markdownLink.FindAllStringSubmatch(prose(t, page), -1) {
			switch target := m[1]; {
			case strings.HasPrefix(target, "#"):
				checkLink(t, page, page+target)
			case !strings.Contains(target, "://"):
				checkLink(t, page, path.Join(path.Dir(page), target))
			}
		}
	})
}

// Comments name pages that exist. Public packages name the manual by URL, because pkg.go.dev does not link a path.
func TestLinksInComments(t *testing.T) {
	for _, s := range sources(t) {
		published := !s.test && !strings.Contains(s.path, "internal/")
		for _, c := range s.ast.Comments {
			for _, name := range pageName.FindAllString(c.Text(), -1) {
				target, isURL := strings.CutPrefix(name, repositoryURL)
				if !isURL && !strings.Contains(target, "docs/") {
					continue
				}
				if published && !isURL {
					t.Errorf("%s: name %s by its URL, below %s", s.at(c), name, repositoryURL)
				}
				checkLink(t, s.at(c), target)
			}
		}
	}
}

// Each manual's index leads to all its pages.
func TestIndexesAreComplete(t *testing.T) {
	for _, manual := range []string{"mq/docs", "zk/docs"} {
		index := readPage(t, manual+"/README.md")
		pages, err := fs.Glob(os.DirFS(filepath.Join(root, manual)), "*/*.md")
		require.NoError(t, err)
		require.NotEmpty(t, pages)
		for _, page := range pages {
			if !strings.Contains(index, "("+page+")") {
				t.Errorf("%s/README.md has no link to %s", manual, page)
			}
		}
	}
}
