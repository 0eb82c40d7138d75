//go:build integration

package tidy_test

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// layered lists the packages whose doc.go orders their files in layers, one line a layer, the highest first. An
// indented line continues the layer above it, and a name may have a * in it.
var layered = []string{"mq", "zk/internal/server"}

// upwardUses lists the exceptions: for a file, the one name of a higher layer that it may use.
var upwardUses = map[string]string{
	// A program that commits with Client.CommitOffsets needs no warning that its consumers never commit.
	"mq/admin_groups.go": "dismissCommitReminders",
	// Queues and relays share the type Message, so Message.Reply serves both.
	"mq/queue_request.go": "reply",
}

var (
	layerLine = regexp.MustCompile(`(?m)^//\t.*\.go.*(\n//\t .*)*$`)
	fileName  = regexp.MustCompile(`\b[a-z_*]+\.go\b`)
)

func TestUsesGoDown(t *testing.T) {
	for _, dir := range layered {
		var files []*source
		for _, s := range sources(t) {
			if s.dir != dir || s.test {
				continue
			}
			built, err := build.Default.MatchFile(filepath.Join(root, dir), path.Base(s.path))
			require.NoError(t, err)
			if built { // on this system
				files = append(files, s)
			}
		}
		report(t, layerFaults(t, files, compiled(t, dir)))
	}
}

func TestUsesGoDownFindsPlantedFaults(t *testing.T) {
	fset := token.NewFileSet()
	require.Equal(t, []string{
		"p/low.go:3: uses field, which is above it in high.go",
		"p/low.go:3: uses limit, which is above it in high.go",
		"p/low.go:3: uses call, which is above it in high.go",
		"p/stray.go: doc.go names no layer for it",
	}, layerFaults(t, []*source{
		parse(t, fset, "p/doc.go", "//\thigh.go\n//\tl*.go\npackage p"),
		parse(t, fset, "p/high.go", "package p\ntype high struct{ field int }\nconst limit = 1\nfunc call() { low(nil) }"),
		parse(t, fset, "p/low.go", "package p\nfunc low(h *high) {\nh.field = limit; call()\n}"),
		parse(t, fset, "p/stray.go", "package p"),
	}, nil))
}

// layerFaults returns each use of a function, field, constant or variable that a higher layer declares. A file may name
// a higher layer's type, since it can do nothing with such a value but hold it.
func layerFaults(t *testing.T, files []*source, imports types.Importer) (faults []string) {
	t.Helper()
	layer := map[string]int{} // by path; 1 is the highest
	var parsed []*ast.File
	for _, s := range files {
		parsed = append(parsed, s.ast)
		if path.Base(s.path) == "doc.go" {
			for _, file := range files {
				layer[file.path] = layerOf(s.text, path.Base(file.path))
			}
		}
	}
	info := &types.Info{Uses: map[*ast.Ident]types.Object{}}
	pkg, err := (&types.Config{Importer: imports}).Check(module+"/"+files[0].dir, files[0].fset, parsed, info)
	require.NoError(t, err)
	for _, s := range files {
		if path.Base(s.path) != "doc.go" && layer[s.path] == 0 {
			faults = append(faults, s.path+": doc.go names no layer for it")
		}
		for n := range ast.Preorder(s.ast) {
			id, _ := n.(*ast.Ident)
			used := info.Uses[id]
			if _, isType := used.(*types.TypeName); used == nil || isType || used.Pkg() != pkg {
				continue
			}
			to := s.fset.Position(used.Pos()).Filename
			if layer[to] < layer[s.path] && upwardUses[s.path] != id.Name {
				faults = append(faults, fmt.Sprintf("%s: uses %s, which is above it in %s", s.at(id), id.Name, path.Base(to)))
			}
		}
	}
	return faults
}

// layerOf returns the number of the layer in which the text of a doc.go names a file, or 0.
func layerOf(doc, file string) int {
	for i, line := range layerLine.FindAllString(doc, -1) {
		for _, pattern := range fileName.FindAllString(line, -1) {
			if matches, _ := path.Match(pattern, file); matches {
				return i + 1
			}
		}
	}
	return 0
}

// compiled returns an importer for the export data of packages of this module and their dependencies.
func compiled(t *testing.T, dirs ...string) types.Importer {
	t.Helper()
	args := []string{"list", "-export", "-deps", "-f", "{{.ImportPath}}={{.Export}}"}
	for _, d := range dirs {
		args = append(args, module+"/"+d)
	}
	out, err := exec.CommandContext(t.Context(), "go", args...).Output()
	require.NoError(t, err)
	files := map[string]string{}
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), "=")
		files[path] = file
	}
	return importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(files[path]) })
}
