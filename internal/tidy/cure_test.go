//go:build integration

package tidy_test

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A library's warning or error that reports stalled work has the attribute "cure".
func TestStallsNameTheirCure(t *testing.T) {
	for _, s := range sources(t) {
		program := s.nested || strings.HasPrefix(s.path, "examples/") || strings.HasPrefix(s.path, "internal/cli/")
		if !s.test && !program {
			report(t, stallsWithoutCure(s))
		}
	}
}

func TestStallsNameTheirCureFindsPlantedFaults(t *testing.T) {
	s := parse(t, token.NewFileSet(), "p.go", `package p
func f() {
	log.Warn("a queue waits", "err", err)
	log.Error("the "+name+" keeps trying", "remedy", "start it")
	log.Warn("a queue waits", append(attrs, "cure", "start it")...)
	log.Warn("a setting has no effect")
}`)
	require.Equal(t, []string{"p.go:3: " + cureFault, "p.go:4: " + cureFault}, stallsWithoutCure(s))
}

const cureFault = `a line reports stalled work without the attribute "cure"`

// stallWords are the words by which a log message says that work does not go on.
var stallWords = regexp.MustCompile(
	`\b(wait(s|ing)?|h(eld|olds) up|(tried|tries|trying) again|keeps (trying|failing)|stalled|stuck|hangs?|offline|until)\b`)

func stallsWithoutCure(s *source) (faults []string) {
	text := func(n ast.Node) string {
		return s.text[s.fset.Position(n.Pos()).Offset:s.fset.Position(n.End()).Offset]
	}
	for n := range ast.Preorder(s.ast) {
		call, ok := n.(*ast.CallExpr)
		if !ok || len(call.Args) == 0 {
			continue
		}
		method, ok := call.Fun.(*ast.SelectorExpr)
		if !ok || !slices.Contains([]string{"Warn", "Error", "warn", "warnOnce"}, method.Sel.Name) {
			continue
		}
		if stallWords.MatchString(text(call.Args[0])) && !strings.Contains(text(call), `"cure"`) {
			faults = append(faults, s.at(call)+": "+cureFault)
		}
	}
	return faults
}
