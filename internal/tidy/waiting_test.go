//go:build integration

package tidy_test

import (
	"go/ast"
	"go/token"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A test outside a synctest bubble waits for a condition, and never sleeps.
func TestNoSleep(t *testing.T) {
	older := olderFileList(t)
	for _, s := range sources(t) {
		if !s.test {
			continue
		}
		report(t, sleeps(s))
		if !slices.Contains(older, s.path) {
			report(t, bareTimers(s))
		}
	}
}

func TestNoSleepFindsPlantedFaults(t *testing.T) {
	s := parse(t, token.NewFileSet(), "p_test.go", `package p
func f() {
	time.Sleep(1)
	<-time.After(1)
	for ; ; <-time.NewTimer(1).C {}
	select {
	case <-time.After(1):
	case <-done:
	}
	select {
	case <-time.After(1):
	}
	testwait.Sleep(1)
}`)
	require.Equal(t, []string{"p_test.go:3: " + sleepFault}, sleeps(s))
	require.Equal(t, []string{
		"p_test.go:4: " + sleepFault, "p_test.go:5: " + sleepFault, "p_test.go:11: " + sleepFault,
	}, bareTimers(s))
}

const sleepFault = "a test sleeps: use testwait.Until, or testwait.Sleep in a bubble"

// sleeps returns the calls of time.Sleep in a file that does not use synctest.
func sleeps(s *source) (faults []string) {
	if strings.Contains(s.text, `"testing/synctest"`) {
		return nil
	}
	for n := range ast.Preorder(s.ast) {
		if selected(n, "time") == "Sleep" {
			faults = append(faults, s.at(n)+": "+sleepFault)
		}
	}
	return faults
}

// bareTimers returns the receives from a new timer that wait for nothing else.
func bareTimers(s *source) (faults []string) {
	alternatives := map[ast.Stmt]bool{} // the cases of selects that have several
	for n := range ast.Preorder(s.ast) {
		switch n := n.(type) {
		case *ast.SelectStmt:
			for _, clause := range n.Body.List {
				alternatives[clause.(*ast.CommClause).Comm] = len(n.Body.List) > 1
			}
		case *ast.ExprStmt:
			if !alternatives[n] && receivesFromNewTimer(n.X) {
				faults = append(faults, s.at(n)+": "+sleepFault)
			}
		}
	}
	return faults
}

func receivesFromNewTimer(x ast.Expr) bool {
	receive, ok := x.(*ast.UnaryExpr)
	if !ok || receive.Op != token.ARROW {
		return false
	}
	for n := range ast.Preorder(receive.X) {
		if slices.Contains([]string{"After", "NewTimer", "Tick"}, selected(n, "time")) {
			return true
		}
	}
	return false
}
