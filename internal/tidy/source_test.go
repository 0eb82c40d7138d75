//go:build integration

package tidy_test

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	module = "github.com/vivarium-go/vivarium"
	root   = "../.."
)

// source is one parsed file of the repository, nested modules included.
type source struct {
	path   string // relative to the root, with slashes
	dir    string
	test   bool
	nested bool // in a module of its own below internal; the modules of examples keep all rules
	lines  int
	text   string
	ast    *ast.File
	fset   *token.FileSet
}

// at returns the file and line of a node.
func (s *source) at(n ast.Node) string {
	return fmt.Sprintf("%s:%d", s.path, s.fset.Position(n.Pos()).Line)
}

// allSources caches the result of sources. The tests of this package do not run in parallel.
var allSources []*source

// sources returns every Go file that is not hidden or in testdata.
func sources(t *testing.T) []*source {
	t.Helper()
	if allSources != nil {
		return allSources
	}
	var all []*source
	fset := token.NewFileSet()
	nested := nestedModules(t)
	walk(t, func(path string, d fs.DirEntry) {
		if d.IsDir() || !strings.HasSuffix(path, ".go") {
			return
		}
		data, err := os.ReadFile(filepath.Join(root, path))
		require.NoError(t, err)
		s := parse(t, fset, path, string(data))
		for _, n := range nested {
			s.nested = s.nested || (strings.HasPrefix(n, "internal/") && strings.HasPrefix(s.dir+"/", n+"/"))
		}
		all = append(all, s)
	})
	require.NotEmpty(t, all)
	allSources = all
	return all
}

func parse(t *testing.T, fset *token.FileSet, path, text string) *source {
	t.Helper()
	file, err := parser.ParseFile(fset, path, text, parser.ParseComments)
	require.NoError(t, err)
	return &source{
		path: path, dir: filepath.ToSlash(filepath.Dir(path)), test: strings.HasSuffix(path, "_test.go"),
		lines: strings.Count(text, "\n"), text: text, ast: file, fset: fset,
	}
}

// selected returns the name that a node such as time.Sleep selects from a package, or "" for any other node.
func selected(n ast.Node, pkg string) string {
	sel, ok := n.(*ast.SelectorExpr)
	if !ok {
		return ""
	}
	if id, ok := sel.X.(*ast.Ident); !ok || id.Name != pkg {
		return ""
	}
	return sel.Sel.Name
}

// report fails t once for each fault.
func report(t *testing.T, faults []string) {
	t.Helper()
	for _, fault := range faults {
		t.Error(fault)
	}
}

// nestedModules are the folders below the root with a go.mod of their own.
func nestedModules(t *testing.T) []string {
	t.Helper()
	var dirs []string
	walk(t, func(path string, d fs.DirEntry) {
		if d.Name() == "go.mod" && path != "go.mod" {
			dirs = append(dirs, filepath.ToSlash(filepath.Dir(path)))
		}
	})
	return dirs
}

// walk visits what the repository shows: nothing hidden but .github, no testdata.
func walk(t *testing.T, visit func(path string, d fs.DirEntry)) {
	t.Helper()
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, path)
		if err != nil {
			return err
		}
		name := d.Name()
		hidden := strings.HasPrefix(name, ".") && rel != "." && name != ".github"
		if d.IsDir() && (hidden || name == "testdata") {
			return filepath.SkipDir
		}
		visit(filepath.ToSlash(rel), d)
		return nil
	})
	require.NoError(t, err)
}
