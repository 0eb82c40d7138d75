package kerr

import (
	"go/ast"
	"go/parser"
	"go/token"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Each constant has the protocol's name, which is its own in capitals.
func TestEveryCodeHasItsName(t *testing.T) {
	file, err := parser.ParseFile(token.NewFileSet(), "codes.go", nil, 0)
	require.NoError(t, err)
	var seen []Code
	ast.Inspect(file, func(n ast.Node) bool {
		spec, ok := n.(*ast.ValueSpec)
		if !ok || spec.Type == nil || spec.Names[0].Name == "None" {
			return true
		}
		value := spec.Values[0]
		sign := ""
		if negative, ok := value.(*ast.UnaryExpr); ok {
			value, sign = negative.X, "-"
		}
		n16, err := strconv.ParseInt(sign+value.(*ast.BasicLit).Value, 10, 16)
		require.NoError(t, err)
		code := Code(n16)
		require.NotContains(t, seen, code, spec.Names[0].Name)
		seen = append(seen, code)
		require.Equal(t, strings.ToUpper(spec.Names[0].Name), strings.ReplaceAll(code.String(), "_", ""))
		return true
	})
	require.Len(t, names, len(seen))
	for code := range retriable {
		require.Contains(t, names, code)
	}
	for code := OffsetOutOfRange; code <= ControllerIDNotRegistered; code++ { // the last one of Kafka 4.4
		require.Contains(t, names, code)
	}
}
