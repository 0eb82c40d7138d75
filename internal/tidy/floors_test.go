package tidy_test

import (
	"go/ast"
	"go/build"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// layered packages list their files in doc.go, one line a layer, the highest first. Calls go down or stay: what a layer tells those above it,
// it tells through functions that it was given.
var layered = []string{"zk/internal/server"}

var fileName = regexp.MustCompile(`\b[a-z_]+\.go\b`)

func TestCallsGoDown(t *testing.T) {
	all := sources(t)
	for _, dir := range layered {
		layer := map[string]int{}
		var files []*source
		for _, s := range all {
			if s.dir != dir || s.test {
				continue
			}
			if here, err := build.Default.MatchFile(filepath.Join(root, dir), filepath.Base(s.path)); err != nil || !here { // of another system
				require.NoError(t, err)
				continue
			}
			files = append(files, s)
			if filepath.Base(s.path) == "doc.go" {
				for i, line := range regexp.MustCompile(`(?m)^//\t.*\.go.*$`).FindAllString(s.text, -1) {
					for _, name := range fileName.FindAllString(line, -1) {
						layer[name] = i + 1
					}
				}
			}
		}
		checkLayers(t, dir, files, layer)
	}
}

func checkLayers(t *testing.T, dir string, files []*source, layer map[string]int) {
	t.Helper()
	parsed := make([]*ast.File, len(files))
	for i, s := range files {
		parsed[i] = s.ast
		if name := filepath.Base(s.path); name != "doc.go" && layer[name] == 0 {
			t.Errorf("%s: doc.go names no layer for it", s.path)
		}
	}
	info := &types.Info{Uses: map[*ast.Ident]types.Object{}}
	conf := types.Config{Importer: compiled(t, dir)}
	_, err := conf.Check(module+"/"+dir, files[0].fset, parsed, info)
	require.NoError(t, err)
	for _, s := range files {
		from := filepath.Base(s.path)
		ast.Inspect(s.ast, func(n ast.Node) bool {
			id, ok := n.(*ast.Ident)
			if !ok {
				return true
			}
			called, ok := info.Uses[id].(*types.Func)
			if !ok || called.Pkg() == nil || called.Pkg().Path() != module+"/"+dir {
				return true
			}
			to := filepath.Base(s.fset.Position(called.Pos()).Filename)
			if i := slices.IndexFunc(files, func(f *source) bool { return filepath.Base(f.path) == to }); i >= 0 && layer[to] < layer[from] {
				t.Errorf("%s: %s calls %s, which is above it in %s", s.at(id), from, called.Name(), to)
			}
			return true
		})
	}
}
