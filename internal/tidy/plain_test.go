//go:build integration

package tidy_test

import (
	"go/ast"
	"go/token"
	"go/types"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	headerFault     = "the header hides a statement: give it a line of its own"
	precedenceFault = "&& inside || needs parentheses, or a name"
)

// A reader finds every effect at the left margin, and needs no table of operator precedence.
func TestPlainStatements(t *testing.T) {
	for _, s := range sources(t) {
		if !s.nested {
			report(t, denseStatements(s))
		}
	}
}

func TestPlainStatementsFindsPlantedFaults(t *testing.T) {
	s := parse(t, token.NewFileSet(), "p.go", `package p
func f() {
	if g(); err != nil {}
	if s.a = g(); s.b {}
	if n++; n > 1 {}
	switch g(); {}
	_ = a || b && c
	if s.a, err = g(); err != nil || (b && c) {}
	switch n := g(); { case n > 1: }
}`)
	require.Equal(t, []string{
		"p.go:3: " + headerFault,
		"p.go:4: " + headerFault,
		"p.go:5: " + headerFault,
		"p.go:6: " + headerFault,
		"p.go:7: " + precedenceFault,
	}, denseStatements(s))
}

// denseStatements returns the headers that hide a statement, and the conditions that rely on precedence.
func denseStatements(s *source) (faults []string) {
	for n := range ast.Preorder(s.ast) {
		switch n := n.(type) {
		case *ast.IfStmt:
			if n.Init != nil && !setsOperand(n.Init, n.Cond) {
				faults = append(faults, s.at(n)+": "+headerFault)
			}
		case *ast.SwitchStmt:
			if n.Init != nil && !setsOperand(n.Init, switchConditions(n)...) {
				faults = append(faults, s.at(n)+": "+headerFault)
			}
		case *ast.BinaryExpr:
			if n.Op == token.LOR && (isBareAnd(n.X) || isBareAnd(n.Y)) {
				faults = append(faults, s.at(n)+": "+precedenceFault)
			}
		}
	}
	return faults
}

// setsOperand reports whether a statement is a plain assignment to something that one of the conditions reads.
func setsOperand(statement ast.Stmt, conditions ...ast.Expr) bool {
	assignment, ok := statement.(*ast.AssignStmt)
	if !ok || (assignment.Tok != token.ASSIGN && assignment.Tok != token.DEFINE) {
		return false
	}

	assigned := map[string]bool{}
	for _, target := range assignment.Lhs {
		assigned[types.ExprString(target)] = true
	}
	for _, condition := range conditions {
		for n := range ast.Preorder(condition) {
			if operand, ok := n.(ast.Expr); ok && assigned[types.ExprString(operand)] {
				return true
			}
		}
	}
	return false
}

// switchConditions returns a switch's tag and the expressions of its cases.
func switchConditions(s *ast.SwitchStmt) (conditions []ast.Expr) {
	if s.Tag != nil {
		conditions = append(conditions, s.Tag)
	}
	for _, clause := range s.Body.List {
		conditions = append(conditions, clause.(*ast.CaseClause).List...)
	}
	return conditions
}

func isBareAnd(x ast.Expr) bool {
	binary, ok := x.(*ast.BinaryExpr)
	return ok && binary.Op == token.LAND
}
