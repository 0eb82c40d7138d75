package tidy_test

import (
	"flag"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// promised lists the packages whose exported API is stable: programs that compile today compile with the next version.
var promised = []string{"mq", "mq/amqp", "mq/backup", "mq/console", "mq/mqtest", "mq/mqtt", "mq/periodic", "mq/stomp", "mq/table", "mq/typed", "wal", "wal/vfs", "zk", "zk/recipes", "zk/zktest"}

const apiFile = "testdata/api.txt"

var recordAPI = flag.Bool("record", false, "add to "+apiFile+" what the exported API has gained")

// The listing has one line for each exported constant, variable, function, type, field and method. Losing a line breaks
// somebody's program. New API may change until it is recorded.
func TestAPIIsKept(t *testing.T) {
	now := exportedAPI(t)
	data, err := os.ReadFile(apiFile)
	if !*recordAPI {
		require.NoError(t, err)
	}
	for line := range strings.Lines(string(data)) {
		if line = strings.TrimSpace(line); !slices.Contains(now, line) {
			t.Errorf("the exported API has lost: %s", line)
		}
	}
	if *recordAPI && !t.Failed() {
		require.NoError(t, os.WriteFile(apiFile, []byte(strings.Join(now, "\n")+"\n"), 0o644))
	}
}

// exportedAPI lists the exported API of the promised packages, sorted.
func exportedAPI(t *testing.T) []string {
	t.Helper()
	imp := compiled(t, promised...)
	var lines []string
	for _, p := range promised {
		pkg, err := imp.Import(module + "/" + p)
		require.NoError(t, err)
		l := &listing{prefix: p + ": "}
		for _, name := range pkg.Scope().Names() {
			if obj := pkg.Scope().Lookup(name); obj.Exported() {
				l.object(obj)
			}
		}
		lines = append(lines, l.lines...)
	}
	slices.Sort(lines)
	return slices.Compact(lines)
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

// listing collects the lines of one package.
type listing struct {
	prefix string
	lines  []string
}

func (l *listing) addf(format string, args ...any) {
	l.lines = append(l.lines, l.prefix+fmt.Sprintf(format, args...))
}

func (l *listing) object(obj types.Object) {
	switch obj := obj.(type) {
	case *types.Const:
		l.addf("const %s %s = %s", obj.Name(), typeName(obj.Type()), obj.Val().ExactString())
	case *types.Var:
		l.addf("var %s %s", obj.Name(), typeName(obj.Type()))
	case *types.Func:
		l.addf("func %s%s", obj.Name(), signature(obj.Signature()))
	case *types.TypeName:
		l.typ(obj)
	}
}

// typ lists a type with its exported fields and methods, promoted ones included. An interface is one line, because an
// added method breaks its implementations.
func (l *listing) typ(obj *types.TypeName) {
	if obj.IsAlias() {
		l.addf("type %s = %s", obj.Name(), typeName(types.Unalias(obj.Type())))
		return
	}
	switch u := obj.Type().Underlying().(type) {
	case *types.Interface:
		var methods []string
		for m := range u.Methods() {
			methods = append(methods, m.Name()+signature(m.Signature()))
		}
		l.addf("type %s interface { %s }", obj.Name(), strings.Join(methods, "; "))
		return
	case *types.Struct:
		l.addf("type %s struct", obj.Name())
		for f := range u.Fields() {
			if f.Exported() {
				l.addf("field %s.%s %s", obj.Name(), f.Name(), typeName(f.Type()))
			}
		}
	default:
		l.addf("type %s %s", obj.Name(), typeName(u))
	}
	values := types.NewMethodSet(obj.Type())
	for m := range types.NewMethodSet(types.NewPointer(obj.Type())).Methods() {
		if f := m.Obj().(*types.Func); f.Exported() {
			receiver := "*" + obj.Name()
			if values.Lookup(f.Pkg(), f.Name()) != nil {
				receiver = obj.Name()
			}
			l.addf("method (%s) %s%s", receiver, f.Name(), signature(f.Signature()))
		}
	}
}

// signature returns a function's parameters and results without their names, which may change.
func signature(s *types.Signature) string { return strings.TrimPrefix(typeName(s), "func") }

// typeName formats a type, qualifying this module's packages by their path within the module.
func typeName(t types.Type) string {
	return types.TypeString(unnamed(t), func(p *types.Package) string { return strings.TrimPrefix(p.Path(), module+"/") })
}

// unnamed returns t with the parameter names removed from its function types.
func unnamed(t types.Type) types.Type {
	switch t := t.(type) {
	case *types.Slice:
		return types.NewSlice(unnamed(t.Elem()))
	case *types.Map:
		return types.NewMap(t.Key(), unnamed(t.Elem()))
	case *types.Signature:
		tuple := func(of *types.Tuple) *types.Tuple {
			var vars []*types.Var
			for v := range of.Variables() {
				vars = append(vars, types.NewParam(token.NoPos, nil, "", unnamed(v.Type())))
			}
			return types.NewTuple(vars...)
		}
		return types.NewSignatureType(nil, nil, nil, tuple(t.Params()), tuple(t.Results()), t.Variadic())
	}
	return t
}
